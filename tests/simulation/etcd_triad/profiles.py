"""The mixtures of faults from which the histories of a triad on etcd are drawn."""

from collections.abc import Mapping
from dataclasses import dataclass

from tests.simulation.etcd_triad.faults import FAULTS
from tests.simulation.fake_triad.profiles import Profile


@dataclass(frozen=True, slots=True, kw_only=True)
class TriadProfile(Profile):
    """See `Profile`; ``kinds`` replaces its weights.

    The ttl is shorter than a failover, so that a seat is soon granted again. The dates of the
    servers are wrong by up to ``skew_s``. No fault begins before ``calm_start_s``. With ``grows``,
    the primary begins as a single server. The fault ``crowd`` lengthens the ttl, up to
    ``grown_ttl_s``.
    """

    kinds: Mapping[str, float]
    ttl_s: float = 6.0
    grown_ttl_s: float = 0.0
    skew_s: float = 2.0
    calm_start_s: float = 0.0
    grows: bool = False
    seats: int = 3
    faults: int = 5
    fault_s: tuple[float, float] = (0.2, 8.0)
    hold_s: float = 3.0
    think_s: float = 2.0
    borrows: float = 0.15
    drift: float = 0.0099
    loss: float = 0.003
    slow_share: float = 0.005


def _each(*names, **weights):
    return dict.fromkeys(names, 1) | weights


# After a restore the only copy of a grant may be on one server. So that none is lost, as the guide
# demands, all servers must then be there.
_SEPARATE_FAULTS = {"restore", "crowd", "block_license_port"}
_ALL_BUT_RESTORE = _each(*[name for name in FAULTS if name not in _SEPARATE_FAULTS])
_FAILOVERS = _each("kill", "stop", "cut_off", "freeze")

PROFILES = {
    profile.name: profile
    for profile in (
        TriadProfile(name="mixed", kinds=_ALL_BUT_RESTORE, faults=8),
        TriadProfile(
            name="writes", kinds=_each("unanswered", "late_answers", late_writes=3, stop=1)
        ),
        TriadProfile(
            name="watches", kinds=_each("kill", "compact", "cut_off", stop=2, gaps=4), seats=4
        ),
        TriadProfile(
            name="pauses",
            kinds=_each("freeze", "set_clock", "revoke_early", "depose", suspend=3, cut_off=3),
            fault_s=(2.0, 12.0),
            faults=4,
        ),
        TriadProfile(
            name="etcd",
            kinds=_each("stop_members", "depose", "revoke_early", "compact", "fill", "cut_off"),
        ),
        TriadProfile(
            name="takeovers",
            kinds=_each(
                "suspend", "kill", "late_answers", "depose", revoke_early=4, freeze=2, cut_off=2
            ),
            faults=14,
            fault_s=(0.2, 4.0),
            clients=2,
        ),
        TriadProfile(
            name="restores",
            kinds=_each("gaps", "compact", "unanswered", "stop_members", restore=3),
            faults=4,
        ),
        TriadProfile(
            name="unreachable masters",
            kinds=_FAILOVERS | _each("fill", "late_writes", "revoke_early", block_license_port=12),
            fault_s=(4.0, 12.0),
            faults=4,
        ),
        TriadProfile(name="rereads", kinds=_FAILOVERS | {"reread": 5}),
        TriadProfile(
            name="loans",
            kinds=_FAILOVERS | _each("set_clock", "lose_disk", "blackout"),
            borrows=0.6,
        ),
        TriadProfile(name="shared", kinds=_ALL_BUT_RESTORE, windows=2, clients=6, borrows=0.0),
        TriadProfile(name="growth", kinds=_FAILOVERS, grows=True, calm_start_s=12.0, faults=2),
        TriadProfile(
            name="crowds",
            kinds=_FAILOVERS | _each("blackout", "fill", late_writes=2, cut_client=3, crowd=6),
            faults=14,
            grown_ttl_s=20.0,
            hold_s=10.0,
            borrows=0.0,
        ),
        TriadProfile(
            name="crowds, restored",
            kinds=_each("gaps", "unanswered", restore=2, crowd=3),
            faults=7,
            grown_ttl_s=20.0,
            hold_s=10.0,
            windows=2,
            clients=6,
            borrows=0.0,
        ),
        TriadProfile(
            name="one fault",
            kinds=_each("kill", "stop", "freeze", "suspend", "lose_machine", "lose_disk", "depose"),
            faults=1,
            ttl_s=16.0,
            calm_start_s=6.0,
            hold_s=10.0,
            loss=0.0,
            slow_share=0.0,
            spares_leases=True,
        ),
    )
}
