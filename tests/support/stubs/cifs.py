"""A local directory that behaves as a cifs mount does in ``make test-shares``."""

import errno
import os
from collections import defaultdict
from pathlib import Path

from tests.support import security_descriptors as security

ACL = "system.cifs_acl"
OWNER_AND_ACL = "system.cifs_ntsd"
DOS_ATTRIBUTES = "user.cifs.dosattrib"
ACCOUNT = security.make_sid(5, 21, 500)
INHERITED_RIGHTS = {security.EVERYONE: security.MODIFY}


class StubCifsMount:
    """Replaces the system calls for extended attributes and renames.

    Attributes:
        errors: The errno with which setting an attribute fails, by its name.
        open_paths: The files that another program has open.
    """

    def __init__(self, monkeypatch):
        self.errors = {}
        self.open_paths = set()
        inherited = security.make_descriptor(ACCOUNT, INHERITED_RIGHTS)
        self._attributes = defaultdict(
            lambda: {OWNER_AND_ACL: inherited, DOS_ATTRIBUTES: b" \0\0\0"}
        )
        self._real_replace = os.replace
        monkeypatch.setattr(os, "getxattr", self._get_attribute)
        monkeypatch.setattr(os, "setxattr", self._set_attribute)
        monkeypatch.setattr(os, "listxattr", lambda _: [])
        monkeypatch.setattr(os, "replace", self._replace)

    def _find_attributes(self, file):
        return self._attributes[os.stat(file).st_ino]  # noqa: PTH116  # may be a descriptor

    def _get_attribute(self, file, name):
        return self._find_attributes(file)[OWNER_AND_ACL if name == ACL else name]

    def _set_attribute(self, file, name, value):
        if code := self.errors.get(name):
            raise OSError(code, os.strerror(code))
        attributes = self._find_attributes(file)
        if name == DOS_ATTRIBUTES:
            attributes[name] = value
            return
        flags, acl = security.get_acl(value)
        if not flags & security.AUTO_INHERIT_REQUEST:
            flags &= ~security.AUTO_INHERITED
        owner = security.get_owner(attributes[OWNER_AND_ACL] if name == ACL else value)
        empty = security.make_descriptor(owner, {}, flags & ~security.AUTO_INHERIT_REQUEST)
        attributes[OWNER_AND_ACL] = empty[:-8] + acl

    def _replace(self, source, target):
        _, acl = security.get_acl(self._get_attribute(source, ACL))
        if ACCOUNT not in acl and security.EVERYONE not in acl:
            raise OSError(errno.EACCES, os.strerror(errno.EACCES))
        if Path(target) in self.open_paths:
            Path(target).unlink(missing_ok=True)
            raise OSError(errno.ENOENT, os.strerror(errno.ENOENT))
        self._real_replace(source, target)
