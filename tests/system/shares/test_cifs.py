"""Linux's cifs client against Samba. ``make test-shares`` runs this file in a guest.

Each account has its own mount and connection, as if it were another computer. ``owner`` uses the
file, ``admin`` or the unprivileged ``operator`` redirects it, and ``stranger`` is any other user.
"""

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest

from palclient.cli import main as run_palclient
from palclient.errors import ConfigError
from palclient.platforms.atomic_write import replace_file
from palclient.redirect import plan_redirect
from palclient.redirect.undo_journal import UndoJournal
from tests.support import security_descriptors as security
from tests.support.processes.children import wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.real,
    pytest.mark.timeout(600),
    pytest.mark.skipif(
        "IN_SHARE_GUEST" not in os.environ, reason="needs a guest: make test-shares"
    ),
]

OLD = "[License]\nSERVERNAME=1@old\n"
NEW = "[License]\nSERVERNAME=2@old\n"
DESCRIPTOR = "system.cifs_ntsd"
ATTRIBUTES = "user.cifs.dosattrib"
HIDDEN = b"\x22\0\0\0"


class SharedDirectory:
    """A new directory with an INI file. Everybody can modify the files that inherit its ACL."""

    def __init__(self):
        self.on_server = Path(tempfile.mkdtemp(dir="/srv/share"))
        self.on_server.chmod(0o777)
        self.set_inherited_rights({security.EVERYONE: security.MODIFY})
        self.path("owner").write_text(OLD)

    def path(self, mount, name="palclient.ini"):
        """Return the path of a file through one of the mounts."""
        return Path("/mnt", mount, self.on_server.name, name)

    def set_inherited_rights(self, rights):
        """Set the ACL that new files get."""
        descriptor = security.make_descriptor(find_sid("owner"), rights, is_inheritable=True)
        os.setxattr(self.path("uncached", ""), DESCRIPTOR, descriptor)

    def restrict_and_hide_file(self, operator_rights=security.MODIFY):
        """Hide the INI file, and allow only its owner and the operator to access it."""
        rights = {find_sid("owner"): security.FULL, find_sid("operator"): operator_rights}
        flags = security.PROTECTED | security.AUTO_INHERITED | security.AUTO_INHERIT_REQUEST
        descriptor = security.make_descriptor(find_sid("owner"), rights, flags)
        os.setxattr(self.path("uncached"), DESCRIPTOR, descriptor)
        os.setxattr(self.path("uncached"), ATTRIBUTES, HIDDEN)

    def read_metadata(self):
        """Return the INI file's security descriptor and DOS attributes."""
        return [os.getxattr(self.path("uncached"), name) for name in (DESCRIPTOR, ATTRIBUTES)]

    def read_files(self):
        """Return each file's content from the server's disk, which no client's cache affects."""
        return {path.name: path.read_text() for path in self.on_server.iterdir()}


def find_sid(account):
    path = Path("/mnt", account, account)
    path.touch()
    return security.get_owner(os.getxattr(path, DESCRIPTOR))


def redirect(*arguments):
    return run_palclient(["redirect", *map(str, arguments)])


def run_palserver(*arguments):
    command = [sys.executable, "-m", "palserver", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)


@pytest.fixture
def share():
    return SharedDirectory()


@pytest.fixture
def journal(tmp_path):
    return tmp_path / "journal.jsonl"


@pytest.mark.parametrize("mount", ["admin", "cifsacl"])
@pytest.mark.parametrize("is_restricted", [True, False])
def test_redirect_and_undo_keep_owner_acl_and_attributes(share, journal, mount, is_restricted):
    if is_restricted:
        share.restrict_and_hide_file()
    metadata = share.read_metadata()
    assert redirect("--port", 2, "--journal", journal, share.path(mount)) == 0
    assert share.read_files() == {"palclient.ini": NEW}
    assert share.read_metadata() == metadata
    assert redirect("--undo", journal) == 0
    assert share.read_files() == {"palclient.ini": OLD}
    assert share.read_metadata() == metadata


@pytest.mark.parametrize("rights", ["MODIFY", "READ_WRITE", "READ"])
def test_unprivileged_account_keeps_acl_without_warning_about_owner(share, rights, capsys):
    share.restrict_and_hide_file(getattr(security, rights))
    old_descriptor, _ = share.read_metadata()
    assert redirect("--port", 2, "--preserve-mtime", share.path("operator")) == 0
    assert "warning" not in capsys.readouterr().err
    descriptor, attributes = share.read_metadata()
    assert security.get_acl(descriptor) == security.get_acl(old_descriptor)
    assert attributes == HIDDEN
    assert share.read_files() == {"palclient.ini": NEW}
    with pytest.raises(PermissionError):
        share.path("stranger").read_text()


@pytest.mark.parametrize("is_restricted", [True, False])
def test_account_that_cannot_set_acls_warns_only_if_one_is_lost(share, is_restricted, capsys):
    owner_rights = security.make_sid(3, 4)  # replaces an owner's implicit right to set the ACL
    share.set_inherited_rights(dict.fromkeys([security.EVERYONE, owner_rights], security.MODIFY))
    share.path("owner").unlink()
    share.path("owner").write_text(OLD)
    if is_restricted:
        share.restrict_and_hide_file()
    assert redirect("--port", 2, share.path("operator")) == 0
    assert ("access control list" in capsys.readouterr().err) == is_restricted
    assert share.read_files() == {"palclient.ini": NEW}


def test_safe_failure_leaves_nothing_although_acl_forbids_deletion(share):
    share.restrict_and_hide_file(security.READ_WRITE)
    with share.path("owner").open():
        assert redirect("--port", 2, share.path("operator")) == 1
    assert share.read_files() == {"palclient.ini": OLD}


@pytest.mark.parametrize("reader", ["owner", "admin"])
def test_briefly_open_file_is_replaced(share, reader):
    def close_and_wait(delay_s):
        file.close()
        time.sleep(delay_s)

    with share.path(reader).open() as file:
        path = str(share.path("admin"))
        replace_file(path, NEW.encode(), may_overwrite=False, wait=close_and_wait)
    assert share.read_files() == {"palclient.ini": NEW}


@pytest.mark.parametrize("reader", ["owner", "admin"])
def test_file_that_stays_open_can_be_restored_and_undone(share, journal, reader, capsys):
    share.restrict_and_hide_file()
    metadata = share.read_metadata()
    with share.path(reader).open():
        assert redirect("--port", 2, "--journal", journal, share.path("admin")) == 1
    wait_until(lambda: not (share.on_server / "palclient.ini").exists(), "the deletion")
    assert redirect("--undo", journal) == 1
    ((name, content),) = share.read_files().items()
    assert content == NEW
    assert f"rename {share.path('admin', name)} to palclient.ini" in capsys.readouterr().err

    share.path("admin", name).rename(share.path("admin"))
    assert redirect("--undo", journal) == 0
    assert share.read_files() == {"palclient.ini": OLD}
    assert share.read_metadata() == metadata


def test_second_run_appends_to_journal_on_share(share):
    journal = share.path("admin", "journal.jsonl")
    for port in 2, 3:
        assert redirect("--port", port, "--journal", journal, share.path("admin")) == 0
    assert redirect("--undo", journal) == 0
    assert share.read_files()["palclient.ini"] == OLD


def test_journal_in_use_on_another_computer_is_rejected(share):
    plan = plan_redirect(share.path("admin"), port=2)
    journal = UndoJournal.create(str(share.path("admin", "journal.jsonl")), plan.run, plan.changes)
    try:
        with pytest.raises(ConfigError, match="still in progress"):
            plan.apply(journal=share.path("operator", "journal.jsonl"))
    finally:
        journal.close()


def test_keygen_warns_about_readable_key(share, capsys):
    assert run_palclient(["license", "keygen", str(share.path("owner", "a.key"))]) == 0
    assert "PRIVATE KEY" in share.path("stranger", "a.key").read_text()
    assert "readable by others" in capsys.readouterr().err


def test_server_with_state_on_share_advises_local_disk(share, tmp_path):
    license_file = tmp_path / "license.dat"
    license_file.write_text(
        "SERVER 127.0.0.1 ANY 27000\nVENDOR acme\nFEATURE F acme 1.0 permanent 1 SIGN=0123ABCD\n"
    )
    state_dir = share.path("admin", "state")
    result = run_palserver("run", "--license", license_file, "--state-dir", state_dir)
    assert result.returncode != 0
    assert "local disk" in result.stderr
    assert "Free up" not in result.stderr
