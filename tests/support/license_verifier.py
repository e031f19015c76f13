"""Verify license signatures as docs/reference/license-file.md describes them.

This stands in for a client in another language, so it must follow only that page, and import
nothing from palclient. It reads well-formed licenses without legacy fields or braces.
"""

import re

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

LICENSE_KEYWORDS = ("FEATURE", "INCREMENT", "UPGRADE", "PACKAGE")
MONTHS = "jan feb mar apr may jun jul aug sep oct nov dec".split()
ESCAPES = {'"': '\\"', "\\": "\\\\", "\b": "\\b", "\t": "\\t", "\f": "\\f"}


def verify_license(text, public_key):
    """Return, for each license line, whether the hexadecimal ``public_key`` has signed it."""
    return [
        _is_signed(signed_bytes, sign, public_key) for signed_bytes, sign in list_signed_bytes(text)
    ]


def list_signed_bytes(text):
    """Return the signed bytes and the SIGN value of each license line."""
    joined_text = re.sub(r"[ \t]*\\\n[ \t]*", " ", text)
    lines = [_split_fields(line) for line in joined_text.split("\n") if line.strip()]
    servers = sorted(_format_server(line) for line in lines if line[0].upper() == "SERVER")
    return [_read_line(line, servers) for line in lines if line[0].upper() in LICENSE_KEYWORDS]


def _split_fields(line):
    return [field.replace('"', "") for field in re.findall(r'(?:[^ \t"]|"[^"]*")+', line)]


def _format_server(line):
    hostids = sorted(_normalize_hostid(hostid) for hostid in line[2].lower().split())
    keys = [field.lower() for field in line[3:] if field.upper().startswith("KEY=")]
    return " ".join(hostids + keys)


def _normalize_hostid(hostid):
    if hostid.startswith("#"):
        return f"{int(hostid[1:]):08x}"
    return hostid.replace("-", "") if hostid.startswith("id=") else hostid


def _read_line(line, servers):
    kind = line[0].upper()
    name, vendor, *rest = line[1:]
    if kind == "PACKAGE":
        version = None if "=" in rest[0] else rest.pop(0)
        fields = [name, vendor, version]
    else:
        old_version = rest.pop(0) if kind == "UPGRADE" else None
        version, expiry, count, *rest = rest
        seats = None if count.lower() == "uncounted" else int(count) or None
        fields = [name, vendor, version, old_version, _format_expiry(expiry), seats]

    pairs = []
    sign = ""
    for field in rest:
        keyword, _, value = field.partition("=")
        if keyword.upper() == "SIGN":
            sign = value
        elif keyword != keyword.lower():
            pairs.append([keyword.upper(), value])
    return _encode(["palclient license 1", servers, kind, fields, pairs]).encode("ascii"), sign


def _format_expiry(expiry):
    if expiry.lower() == "permanent":
        return None
    day, month, year = expiry.lower().split("-")
    if int(year) == 0:
        return None
    return f"{int(year):04}-{MONTHS.index(month) + 1:02}-{int(day):02}"


def _encode(value):
    """Write JSON by the page's rules. The json module would share its defaults with palclient."""
    if isinstance(value, list):
        return f"[{','.join(map(_encode, value))}]"
    if isinstance(value, str):
        return '"' + "".join(map(_escape, value)) + '"'
    return "null" if value is None else str(value)


def _escape(character):
    if character in ESCAPES:
        return ESCAPES[character]
    if " " <= character <= "~":
        return character
    code_units = re.findall("....", character.encode("utf-16-be").hex())
    return "".join(f"\\u{unit}" for unit in code_units)


def _is_signed(signed_bytes, sign, public_key):
    match = re.fullmatch(f"ed25519:{public_key}:([0-9a-f]{{128}})", sign)
    if match is None:
        return False
    verifier = Ed25519PublicKey.from_public_bytes(bytes.fromhex(public_key))
    try:
        verifier.verify(bytes.fromhex(match[1]), signed_bytes)
    except InvalidSignature:
        return False
    return True
