"""A restart never helps: histories with processes of ``palserver``, sockets and TLS."""

import pytest

from tests.simulation.recovery.real_world import RealWorld
from tests.simulation.recovery.running import check_seed, open_program, play
from tests.support import systems

pytestmark = [
    pytest.mark.real,
    pytest.mark.slow,
    pytest.mark.timeout(600),
    systems.needs_linux("many addresses of loopback"),
]


def test_a_stranger_then_tls_with_a_key_and_a_proxy_and_then_a_new_authority():
    """Each of these is a connection or a handshake that the program could keep for too long."""
    steps = [
        ("redirect", "site", 0),
        ("hold", "sync keys", "F"),
        ("hold", "async named", "M"),
        ("point", 0, "web"),
        ("start", 0),
        ("wait", 50),
        ("point", 0, 0),
        ("compare", 0),
        ("certify", 0, "a", True),
        ("demand_key", 0, 1, True),
        ("route", 0, True),
        ("compare", 1),
        ("certify", 0, "b", True),
        ("compare", 2),
    ]
    with open_program(RealWorld) as program:
        play(program, steps)


@pytest.mark.parametrize("seed", range(3))
def test_a_running_program_can_do_what_a_new_one_can(seed):
    check_seed(seed, RealWorld, shrinks=False)
