"""Computing the new license search path for a registry value."""

import pytest

from palclient.formats.servername import parse_servername
from palclient.redirect.registry_edit import plan_value_change
from palclient.redirect.request import ServerNameEditOptions
from palclient.redirect.results import Status, make_outcome

REDIRECT_TO_NEW = ServerNameEditOptions(to=parse_servername("1@new"))


def test_value_that_differs_only_in_case_is_up_to_date():
    assert (
        plan_value_change("path", "target", "x.lic;1@NEW", REDIRECT_TO_NEW).status is Status.RIGHT
    )


def test_outcome_of_registry_change_has_no_line_number():
    change = plan_value_change("path", "target", "1@old", REDIRECT_TO_NEW)
    assert make_outcome(change, Status.CHANGED).line is None


@pytest.mark.parametrize(
    "old, expected",
    [
        ("1@a;1@z;1@b;1@c;1@y", "1@a;1@z;7@b;7@c;1@y"),
        ("1@b;1@c;1@b;1@a;1@c", "7@b;7@c;1@b;1@a;1@c"),
    ],
)
def test_from_list_selects_only_consecutive_servers(old, expected):
    """``--from "1@b;1@c;"`` changes the port only where those two servers follow each other."""
    options = ServerNameEditOptions(port=7, old_values=frozenset({"1@b;1@c;"}))
    assert plan_value_change("path", "target", old, options).new == expected
