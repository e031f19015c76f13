"""How nodes that are started one by one know each other: a secret, or certificates."""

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
def state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Keep the secret in a directory of the test."""
    monkeypatch.delenv("FAKESERVER_SECRET", raising=False)
    for name in ("HOME", "XDG_STATE_HOME", "WIN_PD_OVERRIDE_LOCAL_APPDATA"):
        monkeypatch.setenv(name, str(tmp_path))
    return tmp_path


def test_all_nodes_of_a_user_have_one_secret(state: Path) -> None:
    """The first node creates it, readable by its owner only."""
    first = load_shared_secret()
    assert len(first) == 32
    assert load_shared_secret() == first
    (path,) = (path for path in state.rglob("*") if path.is_file())
    if sys.platform != "win32":
        assert path.stat().st_mode & 0o777 == 0o600
    servers = "27000@127.0.0.1,27001@127.0.0.1,27002@127.0.0.1"
    for role in ("primary", "secondary", "tertiary"):
        given = ["--node", role, "--triad", servers, "--state-dir", str(state / role)]
        options = _parser().parse_args([*given, "--feature", "X=1"])
        settings = _build_node_settings(options, _load_triad_config(options), role)
        assert settings.credentials.secret == first


def test_the_environment_can_have_the_secret(monkeypatch: pytest.MonkeyPatch, state: Path) -> None:
    """For nodes of several users."""
    monkeypatch.setenv("FAKESERVER_SECRET", "0123456789abcdef")
    assert load_shared_secret() == "0123456789abcdef"
    assert not list(state.iterdir())


def test_a_secret_that_can_be_guessed_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """The message does not repeat it."""
    monkeypatch.setenv("FAKESERVER_SECRET", "12345")
    with pytest.raises(FakeTriadError, match="at least 16") as caught:
        load_shared_secret()
    assert "12345" not in str(caught.value)


def test_without_a_place_for_the_secret_the_error_says_what_to_do(state: Path) -> None:
    """One line, no traceback."""
    (state / "fakeserver").write_text("")
    with pytest.raises(FakeTriadError, match="Set FAKESERVER_SECRET"):
        load_shared_secret()


# ----------------------------------------------------------------------------------- certificates

AUTHORITY = trustme.CA()


def settings_of(folder: Path, issued: trustme.LeafCert, key: trustme.LeafCert) -> NodeSettings:
    """Return the settings of a node at 127.0.0.1 with a certificate and a key."""
    AUTHORITY.cert_pem.write_to_path(folder / "ca.pem")
    issued.cert_chain_pems[0].write_to_path(folder / "server.crt")
    key.private_key_pem.write_to_path(folder / "server.key")
    servers = "27000@127.0.0.1,27001@127.0.0.1,27002@127.0.0.1"
    options = _parser().parse_args(
        [
            *("--node", "primary", "--triad", servers, "--state-dir", str(folder)),
            *("--tls-cert", str(folder / "server.crt"), "--tls-key", str(folder / "server.key")),
            *("--tls-ca", str(folder / "ca.pem"), "--feature", "X=1"),
        ]
    )
    return _build_node_settings(options, _load_triad_config(options), "primary")


def test_a_whole_triad_has_no_options_of_one_node(capsys: pytest.CaptureFixture[str]) -> None:
    """It would serve without TLS, and not say so."""
    with pytest.raises(SystemExit) as ended:
        main(["--feature", "X=1", "--tls-cert", "server.crt"])
    assert ended.value.code == 2
    assert "--tls-cert requires --node" in capsys.readouterr().err


def test_nodes_with_certificates_need_no_secret(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Either is enough, and a secret that is set counts."""
    own = AUTHORITY.issue_cert("127.0.0.1")
    assert settings_of(tmp_path, own, own).credentials.secret == ""
    monkeypatch.setenv("FAKESERVER_SECRET", "0123456789abcdef")
    credentials = settings_of(tmp_path, own, own).credentials
    assert credentials.secret == "0123456789abcdef"  # noqa: S105 - of this test


@pytest.mark.parametrize(
    "issued, said",
    [
        (AUTHORITY.issue_cert("lic9.example"), "mismatch.* must be valid for 127.0.0.1"),
        (AUTHORITY.issue_cert("127.0.0.1", not_after=LONG_AGO), "has expired"),
        (trustme.CA().issue_cert("127.0.0.1"), "issuer"),
    ],
)
def test_a_certificate_that_the_others_refuse_is_told_at_the_start(
    tmp_path: Path, issued: trustme.LeafCert, said: str
) -> None:
    """Not only when the other servers are started."""
    with pytest.raises(FakeTriadError, match=rf"would reject .*server.crt: .*{said}"):
        settings_of(tmp_path, issued, issued)


def test_the_key_of_another_certificate_is_told(tmp_path: Path) -> None:
    """With the files, and what they must be."""
    other = AUTHORITY.issue_cert("127.0.0.1")
    with pytest.raises(FakeTriadError, match=r"server.key, .*match the certificate"):
        settings_of(tmp_path, AUTHORITY.issue_cert("127.0.0.1"), other)


def test_a_certificate_without_an_authority_is_wrong_usage() -> None:
    """The servers could not know each other."""
    with pytest.raises(ValueError, match="--tls-cert and --tls-ca"):
        build_node_credentials("server.crt", "", "")
