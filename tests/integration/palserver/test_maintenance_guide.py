"""Run the shell commands of docs/howto/server-maintenance.md against a real server."""

import os
import re
import shutil
import subprocess
import sys
from contextlib import suppress

import pytest

from tests.integration.palserver.helpers import needs_root, write_config_file, write_tls_pem
from tests.support.privileges import NOBODY
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.scripts import quote_path
from tests.support.systems import needs_linux
from tools.markdown import ROOT, blocks

pytestmark = [pytest.mark.real, needs_linux("systemd, and setresuid")]


@pytest.fixture
def server(world_readable_server):
    """Override the default server, so that an unprivileged account can read its files."""
    return world_readable_server


def run_guide_commands(keyword, server, **replacements):
    """Run the maintenance guide's shell block that contains ``keyword``, and return its stdout.

    System paths and the service account are replaced with those of the test server.
    ``replacements`` maps any other words in the script to their substitutes.
    """
    code_blocks = blocks(ROOT / "docs/howto/server-maintenance.md")
    script = next(
        block.text for block in code_blocks if block.kind == "sh" and keyword in block.text
    )
    directory = server.license_file.parent
    replacements |= {"/etc/palserver": directory, "/var/lib/palserver": server.state_dir}
    replacements |= {"/var/backups": directory / "backups"}
    for old, new in replacements.items():
        script = script.replace(old, quote_path(new))
    script = re.sub(r"(chown|-o|-u) palserver", r"\1 nobody", script)
    python = quote_path(sys.executable)
    check = f"{python} -m palserver check --state-dir {quote_path(server.state_dir)}"
    shell = ["sh", "-ec", script.replace("palserver check", check)]
    result = subprocess.run(
        shell, capture_output=True, text=True, timeout=WAIT_TIMEOUT_S, check=False
    )
    assert result.returncode == 0, result.stderr
    return result.stdout


@needs_root
def test_documented_tls_setup_keeps_leases_and_access_keys(server):
    """Run the maintenance guide's commands for enabling TLS on a server that is in use."""
    write_config_file(server, "keys.txt", "0123456789abcdef\n")
    ini = write_config_file(server, "palserver.ini", "[palserver]\naccess-keys = keys.txt\n")
    auth_header = {"Authorization": "Bearer 0123456789abcdef"}
    checkout_id = server.start("--config", ini).checkout(headers=auth_header).body["id"]

    shutil.copy(write_tls_pem(server), ini.with_name("tls.key"))
    # The guide's systemctl command is only printed. The test restarts the server itself.
    output = run_guide_commands("tls-cert", server, systemctl="echo")
    assert "Requires a restart: tls-cert" in output
    assert "restart palserver" in output

    server.kill()
    assert "(TLS," in server.start("--config", ini).log
    assert server.renews(checkout_id) is True
    assert server.checkout().status == 401


@pytest.mark.long(each_python=True)
@needs_root
@pytest.mark.skipif(not shutil.which("sqlite3"), reason="needs sqlite3")
def test_documented_backup_restores_borrowed_seat(server):
    """Back up with the maintenance guide's commands, delete the seat database, and restore it.

    The commands must work without an existing backup directory or a login shell.
    """
    assert server.start().checkout(for_s=3600).status == 201

    # Wait for files that are created lazily, or they would miss the chown below. SQLite writes to a
    # -wal file only after it has created the -shm file and set the owner of both.
    wal_files = [server.state_dir / name for name in ("history.db-wal", "events.db-wal")]
    wait_until(
        lambda: all(path.exists() and path.stat().st_size for path in wal_files),
        "the history and the events",
    )
    # The user "nobody" stands in for the service account.
    for path in (server.state_dir, *server.state_dir.iterdir()):
        with suppress(FileNotFoundError):  # A temporary file may have been renamed.
            os.chown(path, NOBODY, -1)

    run_guide_commands("sqlite3", server)
    server.kill()

    for path in server.state_dir.glob("seats.*"):
        path.unlink()
    shutil.copy(server.license_file.with_name("backups") / "palserver/seats.db", server.state_dir)
    assert server.start().pool()["in_use"] == 1


def test_documented_list_admits_named_users_and_successor(server):
    code_blocks = blocks(ROOT / "docs/howto/server-maintenance.md")
    rules = next(block.text for block in code_blocks if "CAD_NAMED" in block.text)
    server.write_license(CAD_NAMED="permanent 3 USER_BASED")
    assert server.start().checkout(feature="CAD_NAMED").problem == "not-included"
    server.options_file.write_text(rules)
    assert server.run_command("reread").returncode == 0
    for user in ("ann", "bob", "chen"):
        assert server.checkout(feature="CAD_NAMED", user=user).status == 201

    server.options_file.write_text(rules.replace("bob", "dee"))
    reread = server.run_command("reread")
    assert reread.returncode == 0
    assert "bob" in reread.stdout + reread.stderr
    assert server.checkout(feature="CAD_NAMED", user="dee").status == 201
    assert server.pool("CAD_NAMED")["in_use"] == 3
