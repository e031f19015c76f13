"""No secret appears in logs, errors, reports, JSON, support bundles or command lines."""

from __future__ import annotations

import logging
import os
import re
import sys
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from palclient import Client, PalError, cli
from palclient.licenses.file.signing import read_key
from tests.support.processes.children import FAST_HEARTBEAT_S, WAIT_TIMEOUT_S, wait_until


def collect_secrets(triad: FakeTriad, key_file: Path) -> dict[str, str]:
    """Return the private keys and shared secret of a triad and its publisher, by description."""
    secrets = {"publisher": read_key(str(key_file)).private.private_bytes_raw().hex()}
    for node in triad.nodes:
        credentials = node._process.settings.credentials
        secrets |= {"triad": credentials.secret, f"key of {node.role}": credentials.signing_key}
        # This file has the TLS private key, followed by the certificate.
        pem = Path(credentials.certificate).read_text("ascii")
        # One base64 line of that key is enough to detect a leak.
        secrets[f"certificate of {node.role}"] = pem.split("-----")[2].strip().splitlines()[1]
    assert all(len(secret) >= 32 for secret in secrets.values())
    return secrets


def read_command_lines_and_environments(*pids: int) -> Iterator[str]:
    for pid in pids:
        for name in ("cmdline", "environ"):
            yield Path(f"/proc/{pid}/{name}").read_text("utf-8", "replace")


@pytest.mark.long(each_python=True)
@pytest.mark.real
def test_secrets_appear_in_no_output_log_or_state_file(
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Exercise a triad, the client and the CLI, and search all that they produce for secrets.

    The secrets are the private signing and TLS keys, and the secret shared by the nodes.
    """
    caplog.set_level(logging.DEBUG)
    for name in ("HOME", "XDG_STATE_HOME", "WIN_PD_OVERRIDE_LOCAL_APPDATA"):
        monkeypatch.setenv(name, str(tmp_path / "user"))
    key_file = tmp_path / "key.pem"
    bundle = tmp_path / "bundle.zip"
    state = tmp_path / "state"
    assert cli.main(["license", "keygen", str(key_file)]) == 0

    outputs: list[str] = []
    with FakeTriad(
        features={"X": 2}, signed=True, tls=True, state_dir=state, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:
        triad.wait_for_master(WAIT_TIMEOUT_S)
        servers = ["--servers", triad.servername]
        monkeypatch.setenv("PALCLIENT_CAFILE", str(triad.ca_file))
        monkeypatch.setenv("PALCLIENT_TLS", "yes")

        # Collect errors and reprs from borrowing, a checkout and a failover.
        with Client(triad.servername, publisher_keys=triad.publisher_keys) as client:
            client.borrow("X", for_s=1000)
            with client.checkout("X") as lease:
                triad.primary.kill()
                wait_until(lambda: client.counters.failovers > 0, "another node serves")
                with pytest.raises(PalError) as caught:
                    client.checkout("X", timeout=WAIT_TIMEOUT_S, offline="never")
                outputs += [str(caught.value), repr(caught.value), repr(lease), repr(lease.grant)]
            outputs += [repr(client.config), repr(client.status()), repr(client.usage())]
        with pytest.raises(PalError) as caught, Client(triad.servername, tls=False) as plain_client:
            plain_client.checkout("X", timeout=0, offline="never")
        outputs.append(str(caught.value))

        # Run every command that prints a report.
        cli.main(["doctor", *servers, "--json", "--bundle", str(bundle)])
        cli.main(["status", *servers, "--usage", "--json"])
        cli.main(["status", *servers, "--lmstat"])
        cli.main(["config", *servers, "--json"])
        cli.main(["borrow", *servers, "--list", "--json"])
        cli.main(["license", "lint", str(key_file), "--json"])

        secrets = collect_secrets(triad, key_file)
        outputs += [repr(triad.journal), repr(triad.usage()), repr(triad.nodes)]
        outputs += [repr(node._process.settings) for node in triad.nodes]
        if sys.platform == "linux":
            outputs += read_command_lines_and_environments(triad.secondary.pid, triad.tertiary.pid)

    with zipfile.ZipFile(bundle) as file:
        outputs += [file.read(name).decode() for name in file.namelist()]
    captured = capsys.readouterr()
    outputs += [captured.out, captured.err, caplog.text]
    # Make sure that output and logs were really captured.
    assert "X" in captured.out
    assert caplog.records

    # Add the nodes' logs and state and the borrowed seat, but not the key files themselves.
    stored_files = [
        path for path in tmp_path.rglob("*") if path.is_file() and ".pem" not in path.name
    ]
    assert len(stored_files) > 6
    outputs += [path.read_bytes().decode("latin-1") for path in stored_files]

    for name, secret in secrets.items():
        for text in outputs:
            match = re.search(re.escape(secret), text, re.IGNORECASE)
            assert match is None, f"{name}: {text[max(0, match.start() - 200) : match.start()]}"

    # Of the PEM files, other users may read only the public CA certificate.
    if os.name == "posix":
        non_private_files = [
            path for path in tmp_path.rglob("*.pem*") if path.stat().st_mode & 0o077
        ]
        assert {path.name for path in non_private_files} <= {"ca.pem"}
