"""The reference pages agree with ``palclient license``."""

from __future__ import annotations

import re

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from palclient.licenses.file.signing import SigningKey
from palclient.licenses.file.text_signing import sign_license
from tests.support.doc_pages import REFERENCE_DIR, read_doc_examples
from tests.support.license_cli import run_license


def test_cli_reference_lists_same_options_as_help(capsys: pytest.CaptureFixture[str]) -> None:
    section = (
        (REFERENCE_DIR / "cli.md")
        .read_text("utf-8")
        .partition("\n## palclient license\n")[2]
        .partition("\n## ")[0]
    )
    help_options = set()
    for subcommand in ("lint", "show", "new"):
        with pytest.raises(SystemExit):
            run_license(capsys, subcommand, "--help")
        help_options |= set(re.findall(r"--[a-z-]+", capsys.readouterr().out)) - {"--help"}
    documented_options = set(re.findall(r"`(--[a-z-]+)", section))
    assert documented_options == help_options, (
        "Update the options under 'palclient license' in docs/reference/cli.md."
    )


def test_documented_example_license_has_reproducible_signature() -> None:
    """The example is signed with a private key that consists of the bytes 0 to 31."""
    private_key = Ed25519PrivateKey.from_private_bytes(bytes(range(32)))
    key = SigningKey(private=private_key, public=private_key.public_key().public_bytes_raw())
    example = read_doc_examples("license-file.md", "license")[0]
    unsigned = example.partition(" \\\n")[0] + "\n"
    assert sign_license(unsigned, key) == example, (
        "Update the signature of the first example in docs/reference/license-file.md."
    )
