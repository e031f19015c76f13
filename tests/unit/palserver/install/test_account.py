"""Creating the service account, and giving it access to the server's files."""

import os
from unittest.mock import Mock

import pytest

from palclient import PalError
from palserver.install import account
from tests.support.systems import needs_linux, needs_posix

pytestmark = [needs_posix("accounts"), pytest.mark.usefixtures("linux_host")]


@pytest.fixture
def key_file(tmp_path):
    """A file that only root can read."""
    (path := tmp_path / "server.pem").touch(0o600)
    return path


@pytest.mark.parametrize(
    "name, is_created", [("new", True), ("pal", False), ("root", False), ("1234", False)]
)
def test_only_missing_account_is_created(linux_host, name, is_created):
    assert account.ensure_account(name) == is_created
    assert bool(linux_host.commands) == is_created


def test_missing_domain_account_is_rejected():
    with pytest.raises(PalError, match="no account"):
        account.ensure_account("svc@corp.example")


def test_failed_account_creation_reports_cause(linux_host, monkeypatch):
    linux_host.failures = ["useradd"]
    with pytest.raises(PalError, match="new: refused"):
        account.ensure_account("new")
    monkeypatch.setattr("subprocess.run", Mock(side_effect=OSError("not installed")))
    with pytest.raises(PalError, match="not installed"):
        account.ensure_account("new")


def test_ordinary_user_changes_and_checks_nothing(linux_host, key_file):
    linux_host.euid = 1000
    linux_host.denied.add(("pal", "-r", key_file))
    assert not account.ensure_account("new")
    assert list(account.chown_private_files("pal", [key_file])) == []
    assert account.find_unreadable("pal", [key_file]) is None


@pytest.mark.parametrize("user, uid", [("pal", 900), ("77", 77), ("root", None), ("new", None)])
def test_private_file_is_given_to_existing_unprivileged_account(linux_host, key_file, user, uid):
    changed = list(account.chown_private_files(user, [key_file.with_name("missing"), key_file]))
    assert changed == ([key_file] if uid else [])
    assert linux_host.owners.get(key_file) == uid


@pytest.mark.parametrize("mode, owner", [(0o640, 0), (0o604, 0), (0o600, 1000)])
def test_shared_or_foreign_file_keeps_its_owner(linux_host, key_file, mode, owner):
    key_file.chmod(mode)
    linux_host.owners[key_file] = owner
    assert list(account.chown_private_files("pal", [key_file])) == []


@pytest.mark.parametrize("method", ["symlink_to", "hardlink_to"])
def test_link_keeps_its_owner(key_file, method):
    getattr(link := key_file.with_name("link"), method)(key_file)
    assert list(account.chown_private_files("pal", [link])) == []


def test_readability_check_skips_missing_and_readable_files(linux_host, key_file, tmp_path):
    linux_host.denied.add(("pal", "-r", key_file))
    assert account.find_unreadable("pal", [tmp_path / "missing", tmp_path, key_file]) == key_file
    assert account.find_unreadable("unknown", [key_file]) is None


def test_writability_of_new_directory_depends_on_closest_parent(linux_host, tmp_path):
    assert account.find_unwritable("pal", tmp_path / "a/b") is None
    linux_host.denied.add(("pal", "-w", tmp_path))
    assert account.find_unwritable("pal", tmp_path / "a/b") == tmp_path


def test_special_file_keeps_its_owner(tmp_path):
    os.mkfifo(path := tmp_path / "pipe", 0o600)
    assert list(account.chown_private_files("pal", [path])) == []


@pytest.mark.parametrize(
    "group, is_readable, attributes, is_given",
    [
        (0, False, [], True),
        (0, True, [], False),
        (4, False, [], False),
        pytest.param(0, False, ["system.posix_acl_access"], False, marks=needs_linux("ACLs")),
    ],
)
def test_file_from_umask_027_is_given_to_account_unless_shared(
    linux_host, key_file, monkeypatch, *, group, is_readable, attributes, is_given
):
    key_file.chmod(0o640)
    linux_host.groups[key_file] = group
    monkeypatch.setattr(os, "listxattr", lambda _: attributes, raising=False)
    if not is_readable:
        linux_host.denied.add(("pal", "-r", key_file))
    assert list(account.chown_private_files("pal", [key_file])) == [key_file] * is_given
