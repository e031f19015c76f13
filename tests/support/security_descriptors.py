"""Windows security descriptors, in the binary form that cifs uses for its extended attributes."""

import struct

FULL = 0x1F01FF
MODIFY = 0x1301BF
READ_WRITE = 0x12019F
READ = 0x120089

AUTO_INHERIT_REQUEST = 0x100
AUTO_INHERITED = 0x400
PROTECTED = 0x1000


def make_sid(authority, *parts):
    return struct.pack(f"<BB5xB{len(parts)}I", 1, len(parts), authority, *parts)


EVERYONE = make_sid(1, 0)


def make_descriptor(owner, rights_by_sid, flags=0, *, is_inheritable=False):
    """Return a descriptor whose ACL allows each account its rights. The group is Debian's users."""
    group = make_sid(22, 2, 100)
    entries = b"".join(
        struct.pack("<BBHI", 0, 3 if is_inheritable else 0, 8 + len(sid), rights) + sid
        for sid, rights in rights_by_sid.items()
    )
    acl = struct.pack("<HHH2x", 2, 8 + len(entries), len(rights_by_sid)) + entries
    offsets = 20, 20 + len(owner), 0, 20 + len(owner + group)
    return struct.pack("<HH4I", 1, 0x8004 | flags, *offsets) + owner + group + acl


def get_owner(descriptor):
    (offset,) = struct.unpack_from("<I", descriptor, 4)
    return descriptor[offset : offset + 8 + 4 * descriptor[offset + 1]]


def get_acl(descriptor):
    """Return the control flags and the ACL, which must be the descriptor's last part."""
    flags, offset = struct.unpack_from("<2xH12xI", descriptor)
    return flags, descriptor[offset:]
