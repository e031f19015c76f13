"""Keep the bundle's OpenSSL from reading files in the directory in which it was built.

conda writes the path of its environment into libcrypto, which then loads ``openssl.cnf``, CA
certificates and modules from there. On a customer's machine, anyone who can create that path would
control the TLS of the bundle's programs.

Setting OPENSSL_CONF instead would also change child processes. Reading the host's configuration
would disable Ed25519 in FIPS mode.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path

UNUSABLE_PREFIX = b"/proc/none"
"""A path that nobody can create."""


def remove_build_path(directory: Path) -> None:
    """Rewrite each copy of conda's libcrypto in a bundle. Exits if one has an unknown layout."""
    for library in directory.rglob("libcrypto.so*"):
        if library.is_symlink():
            continue
        content = library.read_bytes()
        # Ask the library, because Python's prefix may be another path to the same directory.
        match = re.search(rb'OPENSSLDIR: "(/[^\0]+)/ssl"\0', content)
        if not match:
            sys.exit(f"Cannot find the build path in {library}, so it cannot be removed.")
        library.write_bytes(_replace_prefix(content, match[1]))


def _replace_prefix(content: bytes, prefix: bytes) -> bytes:
    """Replace ``prefix`` in each C string, padding with NULs so that no offset changes."""
    # A string cannot grow. A shortened replacement is still a path that no user can create.
    replacement = UNUSABLE_PREFIX[: len(prefix)]
    return re.sub(
        re.escape(prefix) + rb"[^\0]*",
        lambda string: string[0].replace(prefix, replacement).ljust(len(string[0]), b"\0"),
        content,
    )
