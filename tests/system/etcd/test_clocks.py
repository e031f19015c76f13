"""Servers whose clocks differ."""

from datetime import UTC, datetime, timedelta

from tests.support.etcd.triad import TRIAD_TIMEOUT_S, PalserverTriad
from tests.support.processes.children import wait_until
from tests.support.processes.servers import (
    DAY_S,
    SERVER_WITH_CLOCK_OFFSET,
    new_checkout_id,
    set_clock_offset,
)


def test_master_with_fast_clock_does_not_expire_borrowed_seats(tmp_path, etcd):
    """A seat is borrowed for one day. The secondary, whose clock is six days ahead, takes over."""
    with PalserverTriad(
        tmp_path, etcd, "--ttl=3", program=("-c", SERVER_WITH_CLOCK_OFFSET)
    ) as triad:
        primary, secondary, tertiary = triad.nodes
        set_clock_offset(secondary, 6 * DAY_S)
        triad.start()
        assert triad.checkout(for_s=DAY_S).status == 201
        wait_until(lambda: "6 days ahead" in primary.warnings(), "the warning", TRIAD_TIMEOUT_S)
        wait_until(lambda: "6 days behind" in secondary.warnings(), "the warning", TRIAD_TIMEOUT_S)
        # Also take an ordinary lease, which is never renewed.
        assert triad.checkout().status == 201

        primary.kill()
        assert triad.wait_for_master() is secondary
        # The sweep that expires the unrenewed lease would also remove an expired borrowed seat.
        wait_until(lambda: not triad.pool()["holders"], "the lease expires", TRIAD_TIMEOUT_S)
        assert triad.pool()["in_use"] == 1

        # Correcting the clock clears the warnings, and keeps the borrowed seat.
        set_clock_offset(secondary, 0)
        for node in secondary, tertiary:
            wait_until(
                lambda node=node: "clock" not in node.warnings(),
                "the warning clears",
                TRIAD_TIMEOUT_S,
            )
        assert triad.pool()["in_use"] == 1


def test_renewal_license_takes_effect_on_all_servers_at_start_date(tmp_path, etcd):
    last_day = (datetime.now(UTC) + timedelta(days=2)).date()
    flags = "--license", tmp_path / "renewal.dat"
    with PalserverTriad(tmp_path, etcd, *flags, program=("-c", SERVER_WITH_CLOCK_OFFSET)) as triad:
        # The current license has two seats. The renewal has three, and starts the day after.
        triad.write_license(F=f"permanent 3 START={last_day + timedelta(days=1):%d-%b-%Y}")
        triad.nodes[0].license_file.replace(flags[1])
        triad.write_license(F=f"{last_day:%d-%b-%Y} 2")
        master = triad.start()
        checkout_id = new_checkout_id()
        assert triad.checkout(checkout_id).status == 201
        assert triad.pool()["total"] == 2
        assert "expires" not in master.warnings()

        # Move all clocks past the renewal's start date.
        for node in triad.nodes:
            set_clock_offset(node, 4 * DAY_S)
        wait_until(lambda: triad.pool()["total"] == 3, "the renewal", TRIAD_TIMEOUT_S)
        # The next master also has three seats, one of which the first checkout still holds.
        master.kill()
        assert triad.checkout(count=2).status == 201
        assert triad.checkout().status == 409
        assert triad.wait_for_master().renews(checkout_id)


def test_license_expiry_follows_majority_of_clocks(tmp_path, etcd):
    with PalserverTriad(tmp_path, etcd, program=("-c", SERVER_WITH_CLOCK_OFFSET)) as triad:
        triad.write_license(F=f"{datetime.now(UTC) + timedelta(days=30):%d-%b-%Y} 5")
        master = triad.start()

        # Only the master's clock is past the expiry date, so it uses its peers' time.
        set_clock_offset(master, 365 * DAY_S)
        wait_until(
            lambda: "according to that time" in master.warnings(), "the warning", TRIAD_TIMEOUT_S
        )
        assert triad.checkout().status == 201
        assert "expired" not in master.warnings()

        # Reset it first, or it would form a majority with the first peer whose clock jumps.
        set_clock_offset(master, 0)
        wait_until(
            lambda: "according to that time" not in master.warnings(),
            "the warning clears",
            TRIAD_TIMEOUT_S,
        )
        # Both peers' clocks are past the expiry date, so they outvote the master.
        for node in triad.nodes:
            set_clock_offset(node, 0 if node is master else 365 * DAY_S)
        wait_until(lambda: "expired" in master.warnings(), "the license expires", TRIAD_TIMEOUT_S)
        # -10 is FLEXnet's code for an expired feature.
        wait_until(lambda: triad.checkout().body.get("code") == -10, "the denial", TRIAD_TIMEOUT_S)
