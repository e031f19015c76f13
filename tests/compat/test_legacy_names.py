"""Names from the first release that have newer equivalents still work."""

import pickle
from dataclasses import replace

import pytest

import palclient
from fakeserver import FakeTriad, faults
from palclient.config import Surroundings, find_outranking
from palclient.redirect import plan_redirect
from tests.support.releases import RELEASED_FAULT_NAMES

FAULT_SETTINGS = {
    "ClockRate": {"rate": 1.01},
    "Expire": {"feature": "F"},
    "FailAt": {"place": "before_transfer"},
    "Fill": {"feature": "F", "id": "0f4e8a5e-0000-4000-8000-000000000000"},
    "Partition": {"peer": "secondary"},
    "Slow": {"latency_s": 0.01},
}


@pytest.fixture(scope="module")
def node():
    """A fake triad node to inject faults into."""
    with FakeTriad({"F": 1}, in_process=True) as triad:
        yield triad.tertiary


@pytest.mark.parametrize("name", RELEASED_FAULT_NAMES.split(","))
def test_released_fault_class_can_be_added_listed_and_healed(name, node):
    """Users' tests import fault classes by their released names, which must keep working."""
    fault_class = getattr(faults, name)
    fault = fault_class(**FAULT_SETTINGS.get(name, {}))
    node.heal()
    try:
        node.add(fault)
    except NotImplementedError as error:
        pytest.skip(str(error))

    # The node lists the fault, which equals one created by its registered name.
    assert (
        node.faults == (fault,) == (faults.fault(fault_class.name, FAULT_SETTINGS.get(name, {})),)
    )
    # The fault is an instance of no other fault class.
    assert [
        class_name
        for class_name in RELEASED_FAULT_NAMES.split(",")
        if isinstance(fault, getattr(faults, class_name))
    ] == [name]

    # These faults must visibly take effect, by making status requests fail.
    if name in {"Blackhole", "Cut", "Garbage", "Refuse", "WrongVersion"}:
        assert node.status(timeout=0.1) is None

    node.heal(fault_class.name)
    assert node.faults == ()


def test_file_change_accepts_legacy_hunk_argument(tmp_path):
    """Code that builds a redirect's ``FileChange`` with ``hunk``, now ``diff``, must keep working.

    Any text passed as ``hunk`` must be returned unchanged, even after copying and pickling.
    """
    (tmp_path / "a.ini").write_text("[License]\nSERVERNAME=1@old\n")
    (change,) = plan_redirect(tmp_path, to="1@new").changes
    assert replace(change, diff="", hunk=change.hunk) == change
    # Try an empty text, and diffs without and with a file header. Changing an unrelated field
    # (line) makes a copy.
    for text in ("", "@@ -2 +2 @@\n", "--- other\n+++ other\n-a\n"):
        with_hunk = replace(change, hunk=text)
        assert pickle.loads(pickle.dumps(replace(with_hunk, line=3))).hunk == text  # noqa: S301


def test_surroundings_argument_is_alias_of_environment():
    """Both functions still accept ``surroundings``, the old name of their ``environment``."""
    surroundings = Surroundings(
        environ={"PALCLIENT_SERVERNAME": "1@a", "LM_LICENSE_FILE": "1@b"},
        application_directory=lambda: None,
        config_directories=lambda _: (),
        registry=tuple,
    )
    assert str(palclient.find_servername(surroundings=surroundings).servername) == "1@a"
    # find_outranking lists the settings that override the INI file in FLEXnet programs.
    assert [setting.value for setting in find_outranking(surroundings=surroundings)] == ["1@b"]


def test_retry_policy_keeps_legacy_unhurried_method_and_luck_argument():
    """``unhurried`` and ``luck`` are the first release's names for ``relaxed`` and ``random``."""
    policy = palclient.RetryPolicy(probe_s=2).unhurried()
    assert policy.stagger_s == 2
    # After one failure, the delay is probe_s plus the maximum jitter of 25%.
    assert policy.delay_s(1, lambda: 1) == policy.delay_s(1, luck=lambda: 1) == 2.5
