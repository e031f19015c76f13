"""The programs of the zip, used as a customer would."""

import json
import os
import subprocess
import sys
import uuid
from contextlib import ExitStack
from pathlib import Path

import pytest

from palclient import __version__
from tests.support.ports import free_ports
from tests.support.processes.children import ROOT
from tests.support.processes.console import ConsoleClient
from tests.support.processes.guides import (
    GuideRunner,
    follow_and_check_server_guide,
    issue_requested_license,
)
from tests.support.processes.servers import HOST, ProtocolClient
from tests.support.systems import needs_linux

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(900)]

LIMIT_S = 240


def run(program, *words, code=0):
    """Return what a program prints where no Python is on the PATH."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    path = str(Path(os.environ["SYSTEMROOT"], "system32")) if os.name == "nt" else ""
    done = subprocess.run(
        [program, *map(str, words)],
        env=kept | {"PATH": path},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        check=False,
    )
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_it_has_the_data_files_and_the_licenses(bundle):
    """Each library that the server needs is named, with the text of its license."""
    for package in "palclient", "palserver":
        files = [path for path in (ROOT / package).rglob("*") if path.is_file()]
        for path in [each for each in files if each.suffix not in {".py", ".pyc"}]:
            assert (bundle / "_internal" / path.relative_to(ROOT)).exists()
    assert (bundle / "_internal" / "palclient" / "locale" / "palclient.pot").exists()
    index = (bundle / "licenses" / "INDEX.txt").read_text("utf-8")
    for name in "palclient python pyinstaller cryptography uvicorn starlette jinja2 httpx".split():
        assert f"\n{name} " in f"\n{index}"
        assert any(each.stat().st_size > 500 for each in (bundle / "licenses" / name).iterdir())
    assert "ssl" in index
    assert ("\nlibuv " in index) == ("\nuvloop " in index)
    assert "readline" not in index


def test_both_programs_start(bundle):
    """The help of palclient imports all of its commands."""
    assert run(bundle / "palserver", "--version").split() == ["palserver", __version__]
    assert "borrow" in run(bundle / "palclient", "--help")


@needs_linux("the commands of the page")
def test_run_a_license_server(bundle, tmp_path):
    """The command of the unit serves, and loads nothing of the Python that has built it."""
    with ExitStack() as stack:
        guide_runner = GuideRunner(bundle, tmp_path, stack)
        follow_and_check_server_guide(guide_runner)
        assert f"\nExecStart={bundle}/palserver run " in guide_runner.systemd_unit
        loaded = Path(f"/proc/{guide_runner.server.pid}/maps").read_text().splitlines()
        of_python = [each for each in loaded if "python3" in each]
        assert of_python
        assert all(str(bundle) in each for each in of_python)
        guide_runner.run(guide_runner.systemd_unit.partition("ExecReload=")[2].partition("\n")[0])
        guide_runner.run("palclient doctor --servers 27000@lic1")
        # A command gets its own libraries, also if it is a program of the bundle.
        hold = "palclient exec SKETCH --servers 27000@lic1 --"
        assert "LD_LIBRARY_PATH" not in guide_runner.run(f"{hold} env")
        assert __version__ in guide_runner.run(f"{hold} palserver --version")


@needs_linux("etcd")
def test_it_finds_etcd_beside_itself(bundle, tmp_path):
    """The check loads what a server of a triad needs."""
    lines = [f"SERVER {HOST} ANY {port}" for port in (27000, 27001, 27002)]
    text = "\n".join([*lines, "VENDOR acme", "FEATURE F acme 1.0 permanent 5 SIGN=0123ABCD", ""])
    (tmp_path / "license.dat").write_text(text)
    run(bundle / "palserver", "etcd-certificates", "--license", tmp_path, tmp_path)
    flags = "--license", tmp_path, "--state-dir", tmp_path, "--node", "primary", "--with-etcd"
    if (bundle / "etcd").exists():  # make test-bundle ETCD=PATH
        assert "Would serve" in run(bundle / "palserver", "check", *flags)
        assert "\netcd 3." in (bundle / "licenses" / "INDEX.txt").read_text("utf-8")
        (bundle / "etcd").unlink()
    assert f"not found in {bundle} or" in run(bundle / "palserver", "check", *flags, code=2)
    (bundle / "etcd").touch(0o755)
    assert "Would serve" in run(bundle / "palserver", "check", *flags)


@pytest.mark.skipif(sys.platform != "win32", reason="Windows only: its service")
def test_the_windows_service(bundle, tmp_path):
    """It needs an administrator. The second installation replaces the first."""
    server, client, site = bundle / "palserver.exe", bundle / "palclient.exe", tmp_path / "site"
    wire, name = ProtocolClient(free_ports(1)[0]), f"v{uuid.uuid4().hex[:9]}"
    run(server, "init", site, "--name", HOST, "--port", wire.port)
    key, text = issue_requested_license(site / "request.json", name)
    (site / "license.dat").write_text(text)
    state = "--state-dir", tmp_path / "state"
    install = "service", "--install", "--name", name, "--license", site, *state
    try:
        run(server, *install)
        hold = "exec", "SKETCH", "--servers", wire.servername, "--publisher-key", key
        assert "a seat" in run(
            client, *hold, "--timeout", LIMIT_S, "--", "cmd", "/c", "echo a seat"
        )
        grant = wire.checkout(feature="SKETCH").body
        assert "SKETCH" in ConsoleClient(wire).get("/").body
        run(server, *install)
        assert wire.renews(grant["id"])
        assert json.loads(run(server, "reread", "--json", *state))
    finally:
        said = run(server, "service", "--uninstall", "--name", name)
    assert "Removed" in said
    with pytest.raises(ConnectionError):
        wire.connect()
