"""Authentication between standalone nodes, by shared secret or by certificate."""

from __future__ import annotations

import sys
from datetime import UTC, datetime
from pathlib import Path

import pytest
import trustme

from fakeserver import FakeTriadError
from fakeserver.__main__ import _build_node_settings, _load_triad_config, _parser, main
from fakeserver.backends.credentials import build_node_credentials, load_shared_secret
from fakeserver.model.config import NodeSettings

LONG_AGO = datetime(2020, 1, 1, tzinfo=UTC)


@pytest.fixture(autouse=True)
def home_dir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Use an empty home directory, so that no shared secret exists yet."""
    monkeypatch.delenv("FAKESERVER_SECRET", raising=False)
    for name in ("HOME", "XDG_STATE_HOME", "WIN_PD_OVERRIDE_LOCAL_APPDATA"):
        monkeypatch.setenv(name, str(tmp_path))
    return tmp_path


def test_generated_secret_is_private_and_shared_by_all_nodes(home_dir: Path) -> None:
    secret = load_shared_secret()
    assert len(secret) == 32
    assert load_shared_secret() == secret
    (path,) = (path for path in home_dir.rglob("*") if path.is_file())
    if sys.platform != "win32":
        assert path.stat().st_mode & 0o777 == 0o600

    servers = "27000@127.0.0.1,27001@127.0.0.1,27002@127.0.0.1"
    for role in ("primary", "secondary", "tertiary"):
        args = ["--node", role, "--triad", servers, "--state-dir", str(home_dir / role)]
        options = _parser().parse_args([*args, "--feature", "X=1"])
        settings = _build_node_settings(options, _load_triad_config(options), role)
        assert settings.credentials.secret == secret


def test_secret_from_environment_creates_no_file(
    monkeypatch: pytest.MonkeyPatch, home_dir: Path
) -> None:
    monkeypatch.setenv("FAKESERVER_SECRET", "0123456789abcdef")
    assert load_shared_secret() == "0123456789abcdef"
    assert not list(home_dir.iterdir())


def test_short_secret_is_rejected_without_revealing_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FAKESERVER_SECRET", "12345")
    with pytest.raises(FakeTriadError, match="at least 16") as exc_info:
        load_shared_secret()
    assert "12345" not in str(exc_info.value)


def test_unwritable_secret_file_suggests_environment_variable(home_dir: Path) -> None:
    # A file is in the way of the secret's directory.
    (home_dir / "fakeserver").write_text("")
    with pytest.raises(FakeTriadError, match="Set FAKESERVER_SECRET"):
        load_shared_secret()


# ----------------------------------------------------------------------------------- certificates

CA = trustme.CA()


def build_tls_node_settings(
    directory: Path, cert: trustme.LeafCert, key_source: trustme.LeafCert
) -> NodeSettings:
    """Configure a node at 127.0.0.1 with ``cert`` and the private key of ``key_source``."""
    CA.cert_pem.write_to_path(directory / "ca.pem")
    cert.cert_chain_pems[0].write_to_path(directory / "server.crt")
    key_source.private_key_pem.write_to_path(directory / "server.key")
    servers = "27000@127.0.0.1,27001@127.0.0.1,27002@127.0.0.1"
    options = _parser().parse_args(
        [
            *("--node", "primary", "--triad", servers, "--state-dir", str(directory)),
            *(
                "--tls-cert",
                str(directory / "server.crt"),
                "--tls-key",
                str(directory / "server.key"),
            ),
            *("--tls-ca", str(directory / "ca.pem"), "--feature", "X=1"),
        ]
    )
    return _build_node_settings(options, _load_triad_config(options), "primary")


def test_tls_cert_option_requires_node_option(capsys: pytest.CaptureFixture[str]) -> None:
    """Otherwise the triad would silently serve without TLS."""
    with pytest.raises(SystemExit) as exc_info:
        main(["--feature", "X=1", "--tls-cert", "server.crt"])
    assert exc_info.value.code == 2
    assert "--tls-cert requires --node" in capsys.readouterr().err


def test_secret_is_optional_for_node_with_certificate(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    cert = CA.issue_cert("127.0.0.1")
    assert build_tls_node_settings(tmp_path, cert, key_source=cert).credentials.secret == ""

    monkeypatch.setenv("FAKESERVER_SECRET", "0123456789abcdef")
    credentials = build_tls_node_settings(tmp_path, cert, key_source=cert).credentials
    assert credentials.secret == "0123456789abcdef"  # noqa: S105 - a test value


@pytest.mark.parametrize(
    "cert, message",
    [
        (CA.issue_cert("lic9.example"), "mismatch.* must be valid for 127.0.0.1"),
        (CA.issue_cert("127.0.0.1", not_after=LONG_AGO), "has expired"),
        (trustme.CA().issue_cert("127.0.0.1"), "issuer"),
    ],
)
def test_certificate_that_peers_would_reject_fails_at_startup(
    tmp_path: Path, cert: trustme.LeafCert, message: str
) -> None:
    with pytest.raises(FakeTriadError, match=rf"would reject .*server.crt: .*{message}"):
        build_tls_node_settings(tmp_path, cert, key_source=cert)


def test_private_key_of_other_certificate_is_rejected(tmp_path: Path) -> None:
    other_cert = CA.issue_cert("127.0.0.1")
    with pytest.raises(FakeTriadError, match=r"server.key, .*match the certificate"):
        build_tls_node_settings(tmp_path, CA.issue_cert("127.0.0.1"), key_source=other_cert)


def test_certificate_without_ca_is_rejected() -> None:
    """Without a CA, the node could not verify its peers."""
    with pytest.raises(ValueError, match="--tls-cert and --tls-ca"):
        build_node_credentials("server.crt", "", "")
