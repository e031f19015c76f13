"""Signed license texts, as a publisher would send them."""

from palclient.licenses.file.reader import read_license_file


def make_signed_license(key, header, *lines):
    """Return a license text: ``header`` (SERVER and VENDOR), then each line signed with ``key``."""
    license_file = read_license_file("\n".join([header, *lines]).encode())
    entries = sorted([*license_file.features, *license_file.packages], key=lambda entry: entry.line)
    signatures = [f" \\\n    SIGN={key.sign_line(license_file, entry)}" for entry in entries]
    return "\n".join([header, *map("".join, zip(lines, signatures, strict=True)), ""])
