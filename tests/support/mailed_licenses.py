"""What holds for the repair of a mailed license and for ``install_license``, whatever the input.

Random bytes never carry a valid signature, so an input is also read as a list of mishaps that
befall a signed license. The work is counted in function calls, which no busy machine changes.
"""

import cProfile
import os
import tempfile
import textwrap
import warnings
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from palclient import ConfigError, LocalLicenseRefused, install_license, read_license_file
from palclient.licenses.file import line_restorer
from palclient.licenses.file.signing import SigningKey
from palclient.licenses.file.text_signing import sign_license
from palclient.licenses.local_merge import list_valid_signatures

# The same key in each run, so that an input that has failed fails again.
_PRIVATE = Ed25519PrivateKey.from_private_bytes(bytes(32))
KEY = SigningKey(private=_PRIVATE, public=_PRIVATE.public_key().public_bytes_raw())
TERMS = 'acme 1.0 permanent uncounted HOSTID=ANY NOTICE="Soci\xe9t\xe9 M\xfcller, second floor"'
SOLD = sign_license("\n".join(f"FEATURE {name} {TERMS}" for name in "ABC"), KEY)
PRESENT = sign_license(f"FEATURE OLD {TERMS}", KEY)
SOLD_SIGNS, PRESENT_SIGNS = (
    list_valid_signatures(read_license_file(e.encode())) for e in (SOLD, PRESENT)
)

# A hundredth of the real limit, so that many inputs reach it and still end soon.
GUESSING_LIMIT = line_restorer.MAX_GUESSED_CHARACTERS // 100
CALLS_PER_GUESSED_CHARACTER = 6
CALLS_PER_BYTE = 200

MISHAPS = (
    lambda text, at: text[at:],
    lambda text, at: text[: len(text) - at],
    lambda text, at: text[:at] + text[at + 1 :],
    lambda text, at: f"{text[:at]}\n{text[at:]}",
    lambda text, at: text[:at] + "\xe9 b\n" * 60 + text[at:],
    lambda text, at: text[:at] + text[at:].replace("\n", " "),
    lambda text, at: text[:at] + text[at:].replace(" ", "\xa0"),
    lambda text, at: text[:at] + text[at:].replace("\n", "\r\n\r\n"),
    lambda text, _: text.replace('="', "=\u201c").replace('"', "\u201d"),
    lambda text, _: f"Dear Ann,\n\nServer details follow. Here it is: {text}\nThe shop",
    lambda text, at: "\n".join(textwrap.fill(line, 20 + at % 60) for line in text.splitlines()),
)


def mail(raw):
    """Return `SOLD` after up to four mishaps. Three bytes choose each mishap and its place."""
    text = SOLD
    for kind, high, low in zip(raw[0:12:3], raw[1::3], raw[2::3], strict=False):
        text = MISHAPS[kind % len(MISHAPS)](text, (high * 256 + low) % (len(text) + 1))
    return text.encode(("utf-8", "utf-16", "cp1252")[len(raw) % 3])


@contextmanager
def bounded_work(size_bytes):
    """Fail if the block works more than the limit of guesses and the size of its input explain."""
    counter = cProfile.Profile()
    with patch.object(line_restorer, "MAX_GUESSED_CHARACTERS", GUESSING_LIMIT), counter:
        yield
    calls = sum(each.callcount for each in counter.getstats())
    assert calls <= CALLS_PER_GUESSED_CHARACTER * GUESSING_LIMIT + CALLS_PER_BYTE * size_bytes


def check_repair(content):
    """The repair ends soon, and makes no signature fit that the publisher has not made."""
    try:
        with bounded_work(len(content)):
            read = read_license_file(content)
    except ConfigError:
        return
    signed = list_valid_signatures(read)
    assert signed <= SOLD_SIGNS
    # Clients read the repaired text again.
    repaired = read.text.encode(errors="replace")
    with bounded_work(len(repaired)):
        assert signed <= list_valid_signatures(read_license_file(repaired))


def check_install(content, present=PRESENT.encode()):  # noqa: B008 - bytes do not change
    """Return the signatures that were added to the file, and whether the user was warned.

    A refusal changes nothing, and a success loses nothing that the file had.
    """
    with tempfile.TemporaryDirectory() as folder, warnings.catch_warnings(record=True) as told:
        warnings.simplefilter("always", RuntimeWarning)
        path = Path(folder, "license.lic")
        path.write_bytes(present)
        try:
            with (
                patch.dict(
                    os.environ,
                    XDG_STATE_HOME=folder,
                    WIN_PD_OVERRIDE_LOCAL_APPDATA=folder,
                    HOME=folder,
                ),
                bounded_work(len(content) + len(present)),
            ):
                install_license(content, license_file=path, publisher_keys=[KEY.public.hex()])
        except LocalLicenseRefused:
            assert path.read_bytes() == present
            return set(), True
        signed = list_valid_signatures(read_license_file(path))
        copies = [each.read_bytes() for each in Path(folder).glob("*.old")]
    assert copies in ([], [present])
    assert signed & SOLD_SIGNS
    assert signed >= PRESENT_SIGNS or copies or PRESENT.encode() not in present
    return signed - PRESENT_SIGNS, bool(told)


def mailed_license(raw):
    for content in (mail(raw), _splice(raw)):
        check_repair(content)


def installed_license(raw):
    for content in (mail(raw), _splice(raw)):
        check_install(content)
    check_install(SOLD.encode(), PRESENT.encode() + b"\n" + raw)


def _splice(raw):
    """Return `SOLD` with the input in it, at a place that the first byte chooses."""
    sold = SOLD.encode()
    at = sum(raw[:1]) * len(sold) // 255
    return sold[:at] + raw[1:] + sold[at:]
