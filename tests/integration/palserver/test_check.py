"""``palserver check``: errors and warnings for ports, keys and options files."""

import os

import pytest

from tests.integration.palserver.helpers import signed_license_text, write_server_key
from tests.support.processes.servers import HOST

pytestmark = pytest.mark.real


def test_check_and_run_reject_invalid_port_with_same_message(server, run_command):
    flags = "--listen", f"{HOST}:70000"
    exit_code, output = run_command("check", "--license", server.license_file, *flags)
    assert exit_code == 2
    assert "port number is out of range" in output
    assert output == server.start_expecting_error(*flags)


def test_check_and_reread_fail_if_discovered_server_key_is_deleted(server, run_command):
    """The server found its key next to the license file, without --server-key."""
    server.license_file.write_text(signed_license_text(server, "FEATURE F 1.0 permanent 3"))
    _, key_file = write_server_key(server)
    server.start()
    key_file.unlink()
    for exit_code, output in (
        run_command("reread"),
        run_command("check", "--license", server.license_file),
    ):
        assert exit_code == 2
        assert "server.pem: the key cannot be read" in output


@pytest.mark.parametrize("mistake", ["txt", "capitals", "empty", "link"])
def test_check_reports_misnamed_empty_or_dangling_options_file(server, run_command, mistake):
    """An options file that has no effect would silently leave the server without access rules.

    Its name has an extra ".txt" or is in capitals, or the file is empty or a dangling link.
    """
    path = server.options_file
    if mistake == "link":
        if os.name == "nt":
            pytest.skip("POSIX only: links")
        path.symlink_to("nowhere")
    else:
        name = {"txt": f"{path.name}.txt", "capitals": path.name.upper(), "empty": path.name}[
            mistake
        ]
        path = path.with_name(name)
        path.write_text("" if mistake == "empty" else "EXCLUDE F USER b\n")
        if mistake == "capitals" and server.options_file.exists():
            pytest.skip("this file system ignores case")
    exit_code, output = run_command("check", "--license", server.license_file)
    if mistake in {"txt", "capitals"}:
        assert exit_code == 2
        assert f"Rename it to {server.options_file.name}" in output
    else:
        assert exit_code == 0
        assert f"No access rules are in effect: {path.name}" in output

    # A file with only a comment shows that having no rules is intentional.
    path.unlink()
    server.options_file.write_text("# none\n")
    assert "Warning" not in run_command("check", "--license", server.license_file).output
    assert not server.state_dir.exists()


def test_check_and_reread_warn_of_options_file_with_wrong_name(server, run_command):
    server.start()
    path = server.options_file.with_name("acme.opt")
    path.write_text("EXCLUDE F USER b\n")
    warning = f"acme.opt is not read; its name must be {server.options_file.name}."
    for exit_code, output in (
        run_command("check", "--license", server.license_file),
        run_command("reread"),
    ):
        assert exit_code == 0, output
        assert warning in output, output
    assert (
        "not read"
        not in run_command("check", "--license", server.license_file, "--options", path).output
    )
