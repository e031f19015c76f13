"""The order in which a lease tries its sources."""

import pytest

from palclient.core.source_choice import AllowedSources, Answer, Source, choose_source

ALL = {"has_file": True, "has_trial": True, "has_loans": True}


def order(answer, **allowed):
    """Return the sources that are tried if none gives a seat, and the servers always answer so."""
    tried, last = [], None
    while source := choose_source(AllowedSources(**allowed), tried, last):
        tried.append(source)
        last = answer if source in {Source.SERVER, Source.QUEUE} else last
    return " ".join(source.value for source in tried)


@pytest.mark.parametrize(
    "answer, allowed, expected",
    [
        (Answer.SILENT, {}, "server"),
        (Answer.SILENT, ALL, "file server loan trial"),
        (Answer.SILENT, ALL | {"offline": "prefer"}, "file loan server trial"),
        (Answer.SILENT, ALL | {"offline": "never"}, "file server trial"),
        (Answer.UNSET, ALL, "file server trial"),
        (Answer.UNLICENSED, ALL, "file server trial"),
        (Answer.NOT_BOUGHT, ALL, "file server loan trial"),
        (Answer.DENIED, ALL | {"may_wait": True}, "file server"),
        (Answer.FULL, ALL, "file server loan"),
        (Answer.FULL, ALL | {"may_wait": True}, "file server loan queue"),
        (Answer.FULL, {"has_trial": True, "may_wait": True}, "queue"),
        (Answer.FULL, {"may_wait": True, "held": Source.SERVER}, "server queue"),
        (Answer.SILENT, ALL | {"offline": "prefer", "held": Source.SERVER}, "file server"),
        (Answer.SILENT, ALL | {"held": Source.LOAN}, "file loan server"),
        (Answer.SILENT, ALL | {"held": Source.FILE}, "file server loan"),
        (Answer.SILENT, ALL | {"held": Source.TRIAL}, "file server loan trial"),
    ],
)
def test_the_order_of_the_sources(answer, allowed, expected):
    assert order(answer, **allowed) == expected
