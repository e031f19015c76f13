"""Parse and verify each license text once per simulation, which reads it thousands of times."""

from functools import lru_cache

from palclient.licenses.file import reader, signing

PURE_FUNCTIONS = ((reader, reader._parse), (signing, signing._is_signed_by))


def cache_license_checks(patch):
    """Cache license parsing and signature verification to speed up a simulation.

    Files are still read, and dates and host IDs are still checked.
    """
    for module, function in PURE_FUNCTIONS:
        patch(module, function.__name__, lru_cache(function))
