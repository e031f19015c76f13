"""Signed license texts, as a publisher would send them."""

from palclient.licenses.file.reader import read_license_file


def make_signed_license(key, head, *lines):
    """Return a license with these SERVER and VENDOR lines. Each further line is signed."""
    read = read_license_file("\n".join([head, *lines]).encode())
    parsed = sorted([*read.features, *read.packages], key=lambda each: each.line)
    ends = [f" \\\n    SIGN={key.sign_line(read, each)}" for each in parsed]
    return "\n".join([head, *map("".join, zip(lines, ends, strict=True)), ""])
