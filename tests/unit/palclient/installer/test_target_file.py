"""How the installer's entry point writes the INI file, the certificate and the log."""

import errno
import io
import os
import stat
import subprocess
import sys
from unittest.mock import Mock

import pytest

from palclient.installer import target_file
from palclient.platforms.atomic_write import TargetRemovedError
from tests.support.installation import (
    KEY,
    NEW,
    OLD,
    PROXY_URL,
    Installation,
    certificate,
    copy_name,
    digest,
)
from tests.support.privileges import as_nobody, unprivileged_directory
from tests.support.systems import needs_posix

SERVERS = f"SERVERNAME={NEW}"


def get_mode(path):
    return stat.S_IMODE(path.stat().st_mode)


@pytest.mark.parametrize("encoding", ["cp1252", "utf-8-sig", "utf-16"])
def test_existing_file_keeps_its_other_bytes(site, encoding):
    template = '; Büro\r\n[Net]\r\ntls = {}\r\n[License]\r\nServerName = "{}"{}\r\nSize=3'
    site.write_target(template.format("off", "", "").encode(encoding))
    site.install(SERVERS, "TLS=1")
    record = f"\r\nLICENSE_INSTALLER_HASHES=servername:{digest(NEW)},tls:{digest('yes')}"
    assert site.target.read_bytes() == template.format("yes", NEW, record).encode(encoding)


def test_equal_servernames_in_two_sections_are_both_changed(site):
    site.write_target("SERVERNAME=\n[Other]\nSERVERNAME=")
    site.install(SERVERS)
    assert str(site.config.servername) == NEW


def test_servername_that_bom_hides_from_windows_is_changed_too(site):
    site.write_target("[License]\nSERVERNAME=\n[License]\nSERVERNAME=\n".encode("utf-8-sig"))
    site.install(SERVERS)
    assert site.target.read_bytes().count(SERVERS.encode()) == 2


def test_settings_without_servers_add_blank_servername(site):
    site.write_target(b"[Window]\nSize=3")
    site.install("TLS=yes")
    assert site.target.read_bytes().startswith(b"[Window]\nSize=3\n[License]\nSERVERNAME=\nTLS=yes")


def test_proxy_in_later_section_is_not_overwritten(site):
    site.write_target("SERVERNAME=\n[Updates]\nProxy=own:8080")
    site.install(SERVERS, "PROXY=system")
    assert site.config.proxy.choice == "system"
    assert b"Proxy=own:8080" in site.target.read_bytes()


@pytest.mark.parametrize(
    "content, reason",
    [
        ("[License]\nSERVERNAME=a\n".encode("utf-16-le"), "byte order mark"),
        (f"SERVERNAME={OLD}\n[Other]\nSERVERNAME={NEW}", "different values"),
        (b"[Updates]\nProxy=none\n[License]\nSERVERNAME=\n", "earlier section"),
        ("TLS\nSERVERNAME=", "another line hides it"),
    ],
)
def test_target_that_cannot_take_settings_is_left_unchanged(site, content, reason):
    site.write_target(content)
    original = site.target.read_bytes()
    assert site.run(SERVERS, "CAFILE=old.pem", "PROXY=system") == 1
    assert reason in site.log
    assert site.target.read_bytes() == original
    assert site.list_files() == ["Sketch-setup.log", "Sketch.ini"]


def test_zero_filled_target_is_saved_and_recreated(site):
    site.write_target(b"\0" * 100)
    site.install(SERVERS)
    assert site.get("SERVERNAME") == NEW
    assert site.target.with_suffix(".ini.damaged").read_bytes() == b"\0" * 100


def test_deleted_certificate_is_restored_but_replaced_one_stays(site):
    arguments = (f"SERVERNAME={OLD}", "CAFILE=old.pem")
    site.install(*arguments)
    site.edit("SERVERNAME", NEW)
    copy = site.target.with_name(copy_name())
    copy.unlink()
    site.install(*arguments)
    assert copy.read_bytes() == certificate()
    copy.write_bytes(certificate("new"))
    site.install(*arguments)
    assert copy.read_bytes() == certificate("new")


@pytest.mark.parametrize("error", [OSError(28, "disk is full"), RuntimeError("disk is full")])
def test_run_that_fails_after_certificate_keeps_old_settings_until_rerun(site, monkeypatch, error):
    site.install(f"SERVERNAME={OLD}", "CAFILE=old.pem")
    with monkeypatch.context() as patch:
        patch.setattr(target_file, "replace_file", Mock(side_effect=error))
        assert site.run(SERVERS, "CAFILE=new.pem") == 1
    assert "disk is full" in site.log
    assert (site.get("SERVERNAME"), site.get("CAFILE")) == (OLD, copy_name())
    assert copy_name("new") in site.list_files()
    site.install(SERVERS, "CAFILE=new.pem")
    assert (site.get("SERVERNAME"), site.get("CAFILE")) == (NEW, copy_name("new"))


def test_target_that_share_has_deleted_fails_even_if_only_record_changes(site, monkeypatch):
    """Any other failure to save the record is a warning, but here the client has lost its file."""
    site.write_target(SERVERS)
    error = TargetRemovedError(errno.EIO, "the file was deleted")
    monkeypatch.setattr(target_file, "replace_file", Mock(side_effect=error))
    assert site.run(SERVERS) == 1
    assert "the file was deleted" in site.log


@needs_posix("file modes")
def test_new_files_ignore_umask_and_existing_target_keeps_mode(site):
    original_umask = os.umask(0o077)
    try:
        site.install(SERVERS, "CAFILE=old.pem")
    finally:
        assert os.umask(original_umask) == 0o077
    assert get_mode(site.target.parent) == 0o755
    assert [get_mode(path) for path in site.target.parent.iterdir()] == [0o644] * 3
    site.target.chmod(0o600)
    site.install("TLS=no")
    assert get_mode(site.target) == 0o600


def test_read_only_target_fails_only_if_setting_must_change():
    certificate()  # Load the modules while they are readable.
    with unprivileged_directory() as directory, as_nobody():
        site = Installation(directory)
        site.write_target(SERVERS)
        site.target.chmod(0o444)
        site.install(SERVERS)
        assert "cannot record this input" in site.log
        assert site.run(SERVERS, "CAFILE=old.pem") == 1
        assert "read-only" in site.log
        assert site.list_files() == ["Sketch-setup.log", "Sketch.ini"]
        site.target.chmod(0o644)


@needs_posix("symbolic links")
def test_target_that_is_link_is_rejected(site, tmp_path):
    site.write_target("SERVERNAME=")
    site.target.symlink_to(site.target.rename(tmp_path / "other.ini"))
    assert site.run(SERVERS) == 1
    assert site.get("SERVERNAME") == ""


@needs_posix("symbolic links")
@pytest.mark.parametrize("is_dangling", [False, True])
def test_log_and_certificate_are_not_written_through_links(site, tmp_path, is_dangling):
    other = tmp_path / "other"
    if not is_dangling:
        other.write_text("private")
    site.target.parent.mkdir()
    site.log_path.symlink_to(other)
    site.target.with_name(copy_name()).symlink_to(other)
    site.install(SERVERS, "CAFILE=old.pem")
    assert site.target.with_name(copy_name()).read_bytes() == certificate()
    assert "Set SERVERNAME" in site.log
    assert not other.exists() if is_dangling else other.read_text() == "private"


@needs_posix("symbolic links")
def test_link_that_has_replaced_certificate_stays(site):
    site.install(SERVERS, "CAFILE=old.pem")
    copy = site.target.with_name(copy_name())
    copy.unlink()
    copy.symlink_to(site.source.with_name("new.pem"))
    site.install(SERVERS, "CAFILE=old.pem")
    assert copy.read_bytes() == certificate("new")


def test_log_has_one_line_for_each_setting_and_no_secret(site):
    site.install("CAFILE=old.pem", source=f"{SERVERS}\nLICENSE_ACCESS_KEY={KEY}")
    site.edit("TLS", "no")
    site.install(SERVERS, "TLS=yes", f"PROXY={PROXY_URL}")
    assert site.log.splitlines()[2:-1] == [
        f"Unchanged SERVERNAME {NEW}: the file already has this value.",
        "Kept TLS no: the input is the same as in an earlier installation.",
        f"Kept CAFILE {copy_name()}: the input does not set it.",
        "Set PROXY (hidden): the input has a new value.",
        "Kept LICENSE_ACCESS_KEY (hidden): the input does not set it.",
    ]
    assert "delete the INI file" in site.log


@pytest.mark.parametrize("scheme", ["http", "https", "HTTPS"])
def test_log_hides_proxy_url(site, scheme):
    site.install(SERVERS, f"PROXY={PROXY_URL.replace('http', scheme)}")
    assert "Set PROXY (hidden)" in site.log
    assert "secret" not in site.log


def test_log_does_not_quote_invalid_value_of_target(site):
    site.write_target(f"{SERVERS}\nTLS=yesLICENSE_ACCESS_KEY={KEY}\nCAFILE=aPROXY={PROXY_URL}")
    site.install(SERVERS)
    assert "Kept TLS (invalid)" in site.log
    assert "Kept CAFILE (file not found)" in site.log


def test_unwritable_log_does_not_fail_installation(site, capsys):
    site.log_path.mkdir(parents=True)
    assert site.run(SERVERS) == 0
    assert site.get("SERVERNAME") == NEW
    assert "Sketch-setup.log" in capsys.readouterr().err


@pytest.mark.parametrize("is_closed", [False, True])
def test_failure_without_standard_error_is_logged(site, monkeypatch, is_closed):
    closed_stream = io.StringIO()
    closed_stream.close()
    monkeypatch.setattr(sys, "stderr", closed_stream if is_closed else None)
    assert site.run("TLS=maybe") == 1
    assert "TLS must be yes or no" in site.log


@pytest.mark.real
def test_module_runs_as_command_without_extras_or_http_stack(site):
    command = [sys.executable, "-X", "importtime", "-m", "palclient.installer", site.target]
    result = subprocess.run(
        [*command, "SERVERNAME=a;b;c"], capture_output=True, text=True, timeout=60, check=False
    )
    assert result.returncode == 1
    assert "separated by semicolons" in result.stderr
    imported = {line.rpartition("|")[2].strip() for line in result.stderr.splitlines()}
    assert "palclient.installer" in imported
    assert imported.isdisjoint({"cryptography", "rich", "truststore", "httpx", "tkinter"})
