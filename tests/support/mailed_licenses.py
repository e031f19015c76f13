"""Invariants of repairing and installing licenses that were damaged by email, for fuzzing.

Random bytes never carry a valid signature, so the fuzz input selects corruptions to apply to a
signed license. Work is measured in function calls, which do not depend on the machine's load.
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
from palclient.messages import secrecy

# The same key in each run, so that an input that has failed fails again.
_PRIVATE_KEY = Ed25519PrivateKey.from_private_bytes(bytes(32))
SIGNING_KEY = SigningKey(private=_PRIVATE_KEY, public=_PRIVATE_KEY.public_key().public_bytes_raw())
FEATURE_TERMS = (
    'acme 1.0 permanent uncounted HOSTID=ANY NOTICE="Soci\xe9t\xe9 M\xfcller, second floor"'
)
NEW_LICENSE = sign_license(
    "\n".join(f"FEATURE {name} {FEATURE_TERMS}" for name in "ABC"), SIGNING_KEY
)
EXISTING_LICENSE = sign_license(f"FEATURE OLD {FEATURE_TERMS}", SIGNING_KEY)
NEW_SIGNATURES, EXISTING_SIGNATURES = (
    list_valid_signatures(read_license_file(text.encode()))
    for text in (NEW_LICENSE, EXISTING_LICENSE)
)

# A hundredth of the real limit, so that many inputs reach it and still finish quickly.
MAX_GUESSED_CHARACTERS = line_restorer.MAX_GUESSED_CHARACTERS // 100
CALLS_PER_GUESSED_CHARACTER = 6
CALLS_PER_BYTE = 200

CORRUPTIONS = (
    lambda text, offset: text[offset:],
    lambda text, offset: text[: len(text) - offset],
    lambda text, offset: text[:offset] + text[offset + 1 :],
    lambda text, offset: f"{text[:offset]}\n{text[offset:]}",
    lambda text, offset: text[:offset] + "\xe9 b\n" * 60 + text[offset:],
    lambda text, offset: text[:offset] + text[offset:].replace("\n", " "),
    lambda text, offset: text[:offset] + text[offset:].replace(" ", "\xa0"),
    lambda text, offset: text[:offset] + text[offset:].replace("\n", "\r\n\r\n"),
    lambda text, _: text.replace('="', "=\u201c").replace('"', "\u201d"),
    lambda text, _: f"Dear Ann,\n\nServer details follow. Here it is: {text}\nThe shop",
    lambda text, offset: "\n".join(
        textwrap.fill(line, 20 + offset % 60) for line in text.splitlines()
    ),
)


def corrupt_license(fuzz_input):
    """Return a signed license with up to four of the corruptions that email causes.

    Each three bytes of input select a corruption and its offset. The length selects the encoding.
    """
    text = NEW_LICENSE
    for kind, high, low in zip(
        fuzz_input[0:12:3], fuzz_input[1::3], fuzz_input[2::3], strict=False
    ):
        text = CORRUPTIONS[kind % len(CORRUPTIONS)](text, (high * 256 + low) % (len(text) + 1))
    return text.encode(("utf-8", "utf-16", "cp1252")[len(fuzz_input) % 3])


@contextmanager
def assert_bounded_work(size_bytes):
    """Fail if the block exceeds a budget of function calls that is linear in the input size."""
    profiler = cProfile.Profile()
    with (
        patch.object(line_restorer, "MAX_GUESSED_CHARACTERS", MAX_GUESSED_CHARACTERS),
        # Each message is searched for every access key that earlier tests have registered.
        patch.object(secrecy, "_registered_keys", ()),
        profiler,
    ):
        yield
    calls = sum(entry.callcount for entry in profiler.getstats())
    assert (
        calls <= CALLS_PER_GUESSED_CHARACTER * MAX_GUESSED_CHARACTERS + CALLS_PER_BYTE * size_bytes
    )


def check_repair(content):
    """Check that repairing a damaged license takes bounded work and forges no signature."""
    try:
        with assert_bounded_work(len(content)):
            license_file = read_license_file(content)
    except ConfigError:
        return
    signatures = list_valid_signatures(license_file)
    assert signatures <= NEW_SIGNATURES
    # Clients read the repaired text again.
    repaired = license_file.text.encode(errors="replace")
    with assert_bounded_work(len(repaired)):
        assert signatures <= list_valid_signatures(read_license_file(repaired))


def check_install(content, existing=EXISTING_LICENSE.encode()):  # noqa: B008 - immutable
    """Install a license over an existing file, and check that no existing license is lost.

    A rejected license must leave the file unchanged. Returns the added signatures, and whether the
    user got a warning or an error.
    """
    with (
        tempfile.TemporaryDirectory() as directory,
        warnings.catch_warnings(record=True) as caught_warnings,
    ):
        warnings.simplefilter("always", RuntimeWarning)
        path = Path(directory, "license.lic")
        path.write_bytes(existing)
        try:
            with (
                patch.dict(
                    os.environ,
                    XDG_STATE_HOME=directory,
                    WIN_PD_OVERRIDE_LOCAL_APPDATA=directory,
                    HOME=directory,
                ),
                assert_bounded_work(len(content) + len(existing)),
            ):
                install_license(
                    content, license_file=path, publisher_keys=[SIGNING_KEY.public.hex()]
                )
        except LocalLicenseRefused:
            assert path.read_bytes() == existing
            return set(), True
        signatures = list_valid_signatures(read_license_file(path))
        backups = [backup.read_bytes() for backup in Path(directory).glob("*.old")]
    assert backups in ([], [existing])
    assert signatures & NEW_SIGNATURES
    # If the old file held the intact existing license, it must be retained or backed up.
    assert signatures >= EXISTING_SIGNATURES or backups or EXISTING_LICENSE.encode() not in existing
    return signatures - EXISTING_SIGNATURES, bool(caught_warnings)


def mailed_license(fuzz_input):
    """Fuzz target: check the repair of licenses that are corrupted as the input dictates."""
    for content in (corrupt_license(fuzz_input), _insert_into_license(fuzz_input)):
        check_repair(content)


def installed_license(fuzz_input):
    """Fuzz target: install corrupted licenses, then an intact one over a corrupted file."""
    for content in (corrupt_license(fuzz_input), _insert_into_license(fuzz_input)):
        check_install(content)
    check_install(NEW_LICENSE.encode(), EXISTING_LICENSE.encode() + b"\n" + fuzz_input)


def _insert_into_license(fuzz_input):
    """Return a signed license with the input inserted at an offset that its first byte selects."""
    content = NEW_LICENSE.encode()
    offset = sum(fuzz_input[:1]) * len(content) // 255
    return content[:offset] + fuzz_input[1:] + content[offset:]
