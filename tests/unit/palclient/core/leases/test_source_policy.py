"""The order in which a lease tries its sources."""

import pytest

from palclient.core.leases.source_policy import (
    AllowedSources,
    LicenseSource,
    NoSeatReason,
    choose_source,
)

ALL_SOURCES = {"has_file": True, "has_trial": True, "has_borrowed_seats": True}


def sources_tried(server_failure, **allowed):
    """Return the names of the license sources that are tried, in order, if none has a seat.

    Every request to the servers fails with ``server_failure``.
    """
    tried = []
    last_failure = None
    while source := choose_source(AllowedSources(**allowed), tried, last_failure):
        tried.append(source)
        last_failure = (
            server_failure
            if source in {LicenseSource.SERVER, LicenseSource.QUEUE}
            else last_failure
        )
    return " ".join(source.value for source in tried)


@pytest.mark.parametrize(
    "server_failure, allowed, expected",
    [
        (NoSeatReason.NO_RESPONSE, {}, "server"),
        (NoSeatReason.NO_RESPONSE, ALL_SOURCES, "file server loan trial"),
        (NoSeatReason.NO_RESPONSE, ALL_SOURCES | {"offline": "prefer"}, "file loan server trial"),
        (NoSeatReason.NO_RESPONSE, ALL_SOURCES | {"offline": "never"}, "file server trial"),
        (NoSeatReason.NOT_CONFIGURED, ALL_SOURCES, "file server trial"),
        (NoSeatReason.UNLICENSED, ALL_SOURCES, "file server trial"),
        (NoSeatReason.NOT_PURCHASED, ALL_SOURCES, "file server loan trial"),
        (NoSeatReason.DENIED, ALL_SOURCES | {"may_wait": True}, "file server"),
        (NoSeatReason.FULL, ALL_SOURCES, "file server loan"),
        (NoSeatReason.FULL, ALL_SOURCES | {"may_wait": True}, "file server loan queue"),
        (NoSeatReason.FULL, {"has_trial": True, "may_wait": True}, "queue"),
        (
            NoSeatReason.FULL,
            {"may_wait": True, "current_source": LicenseSource.SERVER},
            "server queue",
        ),
        (
            NoSeatReason.NO_RESPONSE,
            ALL_SOURCES | {"offline": "prefer", "current_source": LicenseSource.SERVER},
            "file server",
        ),
        (
            NoSeatReason.NO_RESPONSE,
            ALL_SOURCES | {"current_source": LicenseSource.BORROWED},
            "file loan server",
        ),
        (
            NoSeatReason.NO_RESPONSE,
            ALL_SOURCES | {"current_source": LicenseSource.FILE},
            "file server loan",
        ),
        (
            NoSeatReason.NO_RESPONSE,
            ALL_SOURCES | {"current_source": LicenseSource.TRIAL},
            "file server loan trial",
        ),
    ],
)
def test_license_sources_are_tried_in_expected_order(server_failure, allowed, expected):
    """The fallback order depends on which sources are allowed, and why the server gave no seat."""
    assert sources_tried(server_failure, **allowed) == expected
