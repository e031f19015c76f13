"""A jump of the clock destroys nothing."""

import pytest

from palserver.model.clock_trust import ClockJumpMonitor, ClockOffsets
from palserver.model.node_config import NodeConfig
from palserver.model.roles import Role
from palserver.node.configuration import with_clock_state
from tests.support.simulated.server import DAY_S, HOUR_S, SimulatedServer

YEAR_S = 365 * DAY_S


@pytest.fixture
def site(tmp_path):
    with SimulatedServer(tmp_path, "1.0 31-dec-2030 6 BORROW=720", ttl_s=3 * DAY_S) as site:
        yield site


def total(hours):
    return pytest.approx(hours, abs=0.01)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("jump_s", [700 * DAY_S, 11 * DAY_S, -2 * YEAR_S])
def test_a_jump_and_the_way_back_cost_no_seat_and_no_history(site, jump_s, restarts):
    site.start().checkout("loan", count=2, for_s=10 * DAY_S)
    site.checkout("lease")
    site.advance(HOUR_S)
    days = site.seat_hours_by_day().keys()
    site.set_clock_offset(jump_s)
    if restarts:
        site.stop()
        site.start()
    site.advance(5 * HOUR_S)
    site.advance(4 * DAY_S / 1000)
    (warning,) = site.warnings("clock")
    assert f"{abs(jump_s) / DAY_S:.0f} days" in warning
    assert warning in site.read_debug_log()
    assert site.renew("lease") == ["lease"]
    assert site.seats_in_use() == 3
    site.set_clock_offset(0)
    assert site.warnings("clock") == []
    assert site.seats_in_use() == 3
    assert min(site.seat_hours_by_day()) == min(days)
    assert len(site.seat_hours_by_day()) <= 2
    assert sum(site.seat_hours_by_day().values()) == total(3 * 6.096)


def test_a_loan_ends_in_time_whatever_the_clock_showed_when_it_began(site):
    site.write_license("1.0 permanent 6 BORROW")
    site.start().set_clock_offset(YEAR_S)
    site.checkout("loan", for_s=2 * DAY_S)
    site.set_clock_offset(0)
    site.advance(1.9 * DAY_S)
    assert site.seats_in_use() == 1
    site.advance(3.2 * DAY_S)
    assert site.seats_in_use() == 0


def test_a_clock_that_was_behind_from_the_first_start_invents_no_hours(site):
    site.clock_offset_s = -YEAR_S
    site.start().checkout("lease", count=2)
    site.advance(HOUR_S)
    site.set_clock_offset(0)
    site.advance(DAY_S)
    site.advance(HOUR_S)
    assert site.warnings("clock") == []
    assert sum(site.seat_hours_by_day().values()) == total(2 * 26)
    assert max(site.seat_hours_by_day()) >= "2030-03-02"


@pytest.mark.parametrize("wrong_s", [-YEAR_S, 2 * YEAR_S])
def test_a_boot_with_a_wrong_clock_is_warned_of_until_it_is_corrected(site, wrong_s):
    site.start().checkout("loan", for_s=20 * DAY_S)
    site.stop()
    site.true_time_s += 2 * DAY_S
    site.clock_offset_s = wrong_s
    site.start().advance(HOUR_S)
    assert len(site.warnings("clock")) == 1
    site.set_clock_offset(0)
    site.advance(4 * DAY_S)
    assert site.warnings("clock") == []
    assert site.seats_in_use() == 1
    assert sum(site.seat_hours_by_day().values()) == total(97)
    assert all(day.startswith("2030-0") for day in site.seat_hours_by_day())


def test_a_clock_that_stays_is_believed_after_a_day_also_across_restarts(site):
    """A virtual machine that was paused for a month."""
    site.start().checkout("loan", for_s=10 * DAY_S)
    site.set_clock_offset(30 * DAY_S)
    for _ in range(2):
        site.advance(11 * HOUR_S)
        site.stop()
        assert len(site.start().warnings("clock")) == 1
    site.advance(3 * HOUR_S)
    assert site.warnings("clock") == []
    site.advance(3.1 * DAY_S)
    assert site.seats_in_use() == 0


@pytest.mark.parametrize("content", ["", "[]", '{"version": 1, "wall_s": "x"}', None])
def test_a_holiday_or_a_damaged_mark_is_no_jump(site, content):
    site.start().stop()
    if content is not None:
        (site.settings.state_dir / "clock.json").write_text(content)
    site.true_time_s += 40 * DAY_S
    assert site.start().warnings("clock") == []


def test_a_ttl_that_is_too_short_is_raised(site):
    site.start().checkout("lease", ttl_s=0.003)
    assert site.last_response["ttl_s"] == 1.0


@pytest.mark.parametrize(
    "others, safe_s",
    [([], 0), ([-9000], -9000), ([9000], 0), ([-9000, 0], 0), ([-900, -9000], -900)],
)
def test_a_triad_deletes_by_the_time_that_a_majority_has_reached(others, safe_s):
    trust = ClockJumpMonitor(0.0, 0.0)
    trust.peers = {f"lic{n}": ClockOffsets(each, each) for n, each in enumerate(others)}
    assert trust.safe_epoch_s == safe_s
    assert len(list(trust.alerts())) == sum(map(bool, others))


def test_a_jump_to_the_time_of_another_server_is_a_correction_unless_that_has_jumped_too():
    trust = ClockJumpMonitor(DAY_S, 0.0)
    trust.peers = {"lic2": ClockOffsets(0.0, DAY_S)}
    trust.update(0.0, 0.0)
    assert trust.has_unconfirmed_jump
    trust.peers = {"lic2": ClockOffsets(0.0, 0.0)}
    trust.update(0.0, 0.0)
    assert list(trust.alerts()) == []


@pytest.mark.parametrize(
    "voters, wall_s, safe_s",
    [
        ([(9000, 9000), (9030, 9030)], 9000, 9000),
        ([(-9000, -9000), (-9000, -9000)], -9000, -9000),
        ([(9000, 9000), (9000, 500)], 9000, 500),
        ([(50, 50), (100, 100)], 0, 0),
        ([(9000, 9000), (9100, 9100)], 0, 0),
        ([(9000, 9000)], 0, 0),
    ],
)
def test_two_other_clocks_that_agree_date_and_end_the_loans(voters, wall_s, safe_s):
    trust = ClockJumpMonitor(0.0, 0.0)
    trust.last_known_peers = [ClockOffsets(*each) for each in voters]
    config = with_clock_state(NodeConfig(role=Role.PRIMARY, triad=(), features={}, ttl_s=1), trust)
    assert config.wall_epoch_s == wall_s
    assert config.safe_epoch_s == safe_s


@pytest.mark.parametrize(
    "jump_s, other_s, decides_s",
    [
        (YEAR_S, 0, 0),
        (YEAR_S, 2 * DAY_S, 2 * DAY_S),
        (-YEAR_S, 2 * DAY_S, 2 * DAY_S),
        (YEAR_S, YEAR_S - 30, YEAR_S),
        (-120, YEAR_S, -120),
        (120, -YEAR_S, 120),
        (0, YEAR_S, 0),
    ],
)
def test_one_other_clock_decides_only_if_it_speaks_against_a_jump(jump_s, other_s, decides_s):
    now_s = 50 * YEAR_S  # Windows cannot format a time before 1970.
    trust = ClockJumpMonitor(now_s, 0.0)
    trust.update(now_s + jump_s, 0.0)
    trust.last_known_peers = [ClockOffsets(now_s + other_s, now_s + other_s)]
    config = with_clock_state(NodeConfig(role=Role.PRIMARY, triad=(), features={}, ttl_s=1), trust)
    assert config.wall_epoch_s == now_s + decides_s
    is_said = any("confirms the original time" in each.text for each in trust.alerts())
    assert is_said is (decides_s != jump_s)
