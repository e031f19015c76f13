"""The names of 87c3004 do what they did."""

import pickle
from dataclasses import replace

import pytest

import palclient
from fakeserver import FakeTriad, faults
from palclient.config import Surroundings, find_outranking
from palclient.redirect import plan_redirect
from tests.support.releases import RELEASED_FAULT_NAMES

SETTINGS = {
    "ClockRate": {"rate": 1.01},
    "Expire": {"feature": "F"},
    "FailAt": {"place": "before_transfer"},
    "Fill": {"feature": "F", "id": "0f4e8a5e-0000-4000-8000-000000000000"},
    "Partition": {"peer": "secondary"},
    "Slow": {"latency_s": 0.01},
}


@pytest.fixture(scope="module")
def node():
    """A node that plays faults."""
    with FakeTriad({"F": 1}, in_process=True) as triad:
        yield triad.tertiary


@pytest.mark.parametrize("name", RELEASED_FAULT_NAMES.split(","))
def test_a_fault_class_works_with_add(name, node):
    """It is listed as it was given, and healed by the name of its class."""
    kind = getattr(faults, name)
    fault = kind(**SETTINGS.get(name, {}))
    node.heal()
    try:
        node.add(fault)
    except NotImplementedError as error:
        pytest.skip(str(error))
    assert node.faults == (fault,) == (faults.fault(kind.name, SETTINGS.get(name, {})),)
    assert [
        each for each in RELEASED_FAULT_NAMES.split(",") if isinstance(fault, getattr(faults, each))
    ] == [name]
    if name in {"Blackhole", "Cut", "Garbage", "Refuse", "WrongVersion"}:
        assert node.status(timeout=0.1) is None
    node.heal(kind.name)
    assert node.faults == ()


def test_a_file_change_takes_a_hunk(tmp_path):
    """Any text comes back as it was given."""
    (tmp_path / "a.ini").write_text("[License]\nSERVERNAME=1@old\n")
    (change,) = plan_redirect(tmp_path, to="1@new").changes
    assert replace(change, diff="", hunk=change.hunk) == change
    for text in ("", "@@ -2 +2 @@\n", "--- other\n+++ other\n-a\n"):
        given = replace(change, hunk=text)
        assert pickle.loads(pickle.dumps(replace(given, line=3))).hunk == text  # noqa: S301


def test_surroundings_replace_the_environment():
    """The older name of ``environment``."""
    given = Surroundings(
        environ={"PALCLIENT_SERVERNAME": "1@a", "LM_LICENSE_FILE": "1@b"},
        application_directory=lambda: None,
        config_directories=lambda _: (),
        registry=tuple,
    )
    assert str(palclient.find_servername(surroundings=given).servername) == "1@a"
    assert [each.value for each in find_outranking(surroundings=given)] == ["1@b"]


def test_a_retry_policy_has_its_older_names():
    """By position and by keyword."""
    policy = palclient.RetryPolicy(probe_s=2).unhurried()
    assert policy.stagger_s == 2
    assert policy.delay_s(1, lambda: 1) == policy.delay_s(1, luck=lambda: 1) == 2.5
