"""No secret is in logs, errors, reports, JSON, support bundles or command lines."""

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


def secrets_of(triad: FakeTriad, key_file: Path) -> dict[str, str]:
    """Return all secrets of a triad and its publisher, by what they are."""
    found = {"publisher": read_key(str(key_file)).private.private_bytes_raw().hex()}
    for node in triad.nodes:
        own = node._process.settings.credentials
        found |= {"triad": own.secret, f"key of {node.role}": own.signing_key}
        pem = Path(own.certificate).read_text("ascii")
        found[f"certificate of {node.role}"] = pem.split("-----")[2].strip().splitlines()[1]
    assert all(len(secret) >= 32 for secret in found.values())
    return found


def command_lines() -> Iterator[str]:
    """Yield the command line and the environment of each process that this user may read."""
    for folder in Path("/proc").glob("[0-9]*"):
        for name in ("cmdline", "environ"):
            try:
                yield (folder / name).read_bytes().decode("utf-8", "replace")
            except OSError:
                continue


@pytest.mark.real
def test_secrets_are_in_no_output(
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Through a checkout, a borrowed seat, a failover, errors, and each kind of report."""
    caplog.set_level(logging.DEBUG)
    for name in ("HOME", "XDG_STATE_HOME", "WIN_PD_OVERRIDE_LOCAL_APPDATA"):
        monkeypatch.setenv(name, str(tmp_path / "user"))
    key_file, bundle, state = tmp_path / "key.pem", tmp_path / "bundle.zip", tmp_path / "state"
    assert cli.main(["license", "keygen", str(key_file)]) == 0
    texts: list[str] = []
    with FakeTriad(
        features={"X": 2}, signed=True, tls=True, state_dir=state, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:
        triad.wait_for_master(WAIT_TIMEOUT_S)
        servers = ["--servers", triad.servername]
        monkeypatch.setenv("PALCLIENT_CAFILE", str(triad.ca_file))
        monkeypatch.setenv("PALCLIENT_TLS", "yes")
        with Client(triad.servername, publisher_keys=triad.publisher_keys) as client:
            client.borrow("X", for_s=1000)
            with client.checkout("X") as lease:
                triad.primary.kill()
                wait_until(lambda: client.counters.failovers > 0, "another node serves")
                with pytest.raises(PalError) as caught:
                    client.checkout("X", timeout=1, offline="never")
                texts += [str(caught.value), repr(caught.value), repr(lease), repr(lease.grant)]
            texts += [repr(client.config), repr(client.status()), repr(client.usage())]
        with pytest.raises(PalError) as caught, Client(triad.servername, tls=False) as plain:
            plain.checkout("X", timeout=0, offline="never")
        texts.append(str(caught.value))
        cli.main(["doctor", *servers, "--json", "--bundle", str(bundle)])
        cli.main(["status", *servers, "--usage", "--json"])
        cli.main(["status", *servers, "--lmstat"])
        cli.main(["config", *servers, "--json"])
        cli.main(["borrow", *servers, "--list", "--json"])
        cli.main(["license", "lint", str(key_file), "--json"])
        secrets = secrets_of(triad, key_file)
        texts += [repr(triad.journal), repr(triad.usage()), repr(triad.nodes)]
        texts += [repr(node._process.settings) for node in triad.nodes]
        if sys.platform == "linux":
            texts += command_lines()
    with zipfile.ZipFile(bundle) as file:
        texts += [file.read(name).decode() for name in file.namelist()]
    printed = capsys.readouterr()
    texts += [printed.out, printed.err, caplog.text]
    assert "X" in printed.out
    assert caplog.records
    # The nodes' logs and state, and the borrowed seat; not the files that keep the keys.
    kept = [path for path in tmp_path.rglob("*") if path.is_file() and ".pem" not in path.name]
    assert len(kept) > 6
    texts += [path.read_bytes().decode("latin-1") for path in kept]
    for name, secret in secrets.items():
        for text in texts:
            at = re.search(re.escape(secret), text, re.IGNORECASE)
            assert at is None, f"{name}: {text[max(0, at.start() - 200) : at.start()]}"
    if os.name == "posix":
        readable = [path for path in tmp_path.rglob("*.pem*") if path.stat().st_mode & 0o077]
        assert [path.name for path in readable] == ["ca.pem"]
