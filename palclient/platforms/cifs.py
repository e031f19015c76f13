"""The Windows permissions of files on an SMB share that Linux has mounted with its cifs client.

The mode and owner that such a mount shows are usually invented. The real ones are in extended
attributes that ``listxattr`` omits. Microsoft's MS-DTYP, sections 2.4.4 to 2.4.6, gives the format.

Only ``redirect`` warns about a lost ACL; saving a server, a borrowed seat or a trial record does
not.
"""

from __future__ import annotations

import errno
import os
import struct
import sys
from contextlib import suppress

_DOS_ATTRIBUTES = "user.cifs.dosattrib"
# Both hold a security descriptor. Older kernels only have the second.
_OWNER_AND_ACL = "system.cifs_ntsd"
_ACL = "system.cifs_acl"

_COPIED_DOS_ATTRIBUTES = 0x2007  # not indexed, system, hidden and read-only
_ARCHIVE = 0x20  # tells backup programs that the file has changed

# The revision, the control flags, and the offsets of the owner, group, audit list and ACL.
_DESCRIPTOR_HEADER = struct.Struct("<HHIIII")
_ACL_HEADER = struct.Struct("<HHH2x")  # revision, size and number of entries
_ALLOW_ENTRY_HEADER = struct.Struct("<2xHI")  # size and rights
_AUTO_INHERIT_REQUEST = 0x100
_AUTO_INHERITED = 0x400
_PROTECTED = 0x1000
_FULL_CONTROL = 0x1F01FF

# cifs reports EIO for many of a server's refusals, such as "invalid owner".
_REFUSAL_ERRNOS = frozenset({errno.EACCES, errno.EPERM, errno.ENOTSUP, errno.EINVAL, errno.EIO})


def is_on_cifs(path: str | os.PathLike[str]) -> bool:
    """Return whether an existing file or directory is on a cifs mount."""
    with suppress(OSError):
        return bool(_read_attribute(path, _DOS_ATTRIBUTES))
    return False


def copy_dos_attributes(source: str, descriptor: int) -> None:
    """Copy attributes such as "hidden" to an open file, if the server allows it."""
    attributes = int.from_bytes(_read_attribute(source, _DOS_ATTRIBUTES), sys.byteorder)
    attributes &= _COPIED_DOS_ATTRIBUTES
    # Samba shows a name with a leading dot as hidden, and only stores a value that differs from
    # what it shows. The first of these two values always does.
    for value in (attributes, attributes | _ARCHIVE):
        if value:
            _write_attribute(descriptor, _DOS_ATTRIBUTES, value.to_bytes(4, sys.byteorder))


def read_permissions(file: str | int) -> bytes | None:
    """Return a file's security descriptor: empty if the share has none, and None if refused."""
    for name in (_OWNER_AND_ACL, _ACL):
        try:
            permissions = _read_attribute(file, name)
        except OSError as error:
            if error.errno in {errno.ENOTSUP, errno.ENODATA}:
                continue
            if error.errno in _REFUSAL_ERRNOS:
                return None
            raise
        return permissions if len(permissions) >= _DESCRIPTOR_HEADER.size else None
    return b""


def apply_permissions(file: str | int, permissions: bytes | None) -> bool:
    """Give a file a result of `read_permissions`, and return whether it now has that ACL.

    The owner is set too if the account may do so, which usually takes an administrator.
    """
    if not permissions:
        return permissions is not None
    current = read_permissions(file)
    if current == permissions:
        return True
    revision, flags, *offsets = _DESCRIPTOR_HEADER.unpack_from(permissions)
    if flags & _AUTO_INHERITED:
        flags |= _AUTO_INHERIT_REQUEST  # Otherwise, the server clears the first flag.
    request = bytearray(permissions)
    _DESCRIPTOR_HEADER.pack_into(request, 0, revision, flags, *offsets)
    if _write_attribute(file, _OWNER_AND_ACL, bytes(request)):
        return True
    if current and _has_same_acl(current, permissions):
        return True
    return _write_attribute(file, _ACL, bytes(request))


def grant_owner_full_control(path: str) -> bytes | None:
    """Let a file's owner rename or delete it. Return its previous permissions, if that worked.

    A temporary file with another file's ACL may deny this to the account that created it. An owner
    can change the ACL anyway, so nobody gains access.
    """
    permissions = read_permissions(path)
    if not permissions:
        return None
    revision, flags, owner_offset, *_ = _DESCRIPTOR_HEADER.unpack_from(permissions)
    acl = _extract_acl(permissions)
    owner = permissions[owner_offset:]
    if not owner_offset or min(len(owner), len(acl)) < _ACL_HEADER.size:
        return None
    owner = owner[: 8 + 4 * owner[1]]  # A SID's second byte counts its 32-bit parts.
    entry = _ALLOW_ENTRY_HEADER.pack(_ALLOW_ENTRY_HEADER.size + len(owner), _FULL_CONTROL) + owner
    acl_revision, size, count = _ACL_HEADER.unpack_from(acl)
    request = (
        _DESCRIPTOR_HEADER.pack(revision, flags, 0, 0, 0, _DESCRIPTOR_HEADER.size)
        + _ACL_HEADER.pack(acl_revision, size + len(entry), count + 1)
        + entry
        + acl[_ACL_HEADER.size :]
    )
    return permissions if _write_attribute(path, _ACL, request) else None


def _has_same_acl(first: bytes, second: bytes) -> bool:
    """Compare the entries of two security descriptors, and whether they block inheritance."""
    _, first_flags, *_ = _DESCRIPTOR_HEADER.unpack_from(first)
    _, second_flags, *_ = _DESCRIPTOR_HEADER.unpack_from(second)
    has_same_protection = first_flags & _PROTECTED == second_flags & _PROTECTED
    return has_same_protection and _extract_acl(first) == _extract_acl(second)


def _extract_acl(permissions: bytes) -> bytes:
    *_, offset = _DESCRIPTOR_HEADER.unpack_from(permissions)
    if not 0 < offset <= len(permissions) - _ACL_HEADER.size:
        return b""
    _, size, _ = _ACL_HEADER.unpack_from(permissions, offset)
    return permissions[offset : offset + size]


def _read_attribute(file: str | os.PathLike[str] | int, name: str) -> bytes:
    value = b""
    if sys.platform == "linux":
        value = os.getxattr(file, name)
    return value


def _write_attribute(file: str | int, name: str, value: bytes) -> bool:
    """Set an extended attribute. Return False if that is refused, and raise other errors."""
    try:
        if sys.platform == "linux":
            os.setxattr(file, name, value)
    except OSError as error:
        if error.errno in _REFUSAL_ERRNOS:
            return False
        raise
    return True
