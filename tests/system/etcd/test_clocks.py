"""Servers whose clocks differ."""

from datetime import UTC, datetime, timedelta

from tests.support.etcd.triad import TRIAD_TIMEOUT_S, PalserverTriad
from tests.support.processes.children import wait_until
from tests.support.processes.servers import DAY_S, new_checkout_id

# The file beside the license has the seconds by which the clock of that machine is ahead.
WITH_CLOCK = """
import pathlib, sys, time, palserver.cli
ahead = pathlib.Path(sys.argv[sys.argv.index("--license") + 1]).with_name("ahead")
true_time = time.time
time.time = lambda: true_time() + (float(ahead.read_text()) if ahead.exists() else 0)
sys.exit(palserver.cli.main())
"""


def set_clock(node, clock_offset_s):
    new = node.license_file.with_name("new")
    new.write_text(str(clock_offset_s))
    new.replace(node.license_file.with_name("ahead"))


def test_a_master_whose_clock_is_ahead_keeps_borrowed_seats(tmp_path, etcd):
    with PalserverTriad(tmp_path, etcd, "--ttl=3", program=("-c", WITH_CLOCK)) as triad:
        primary, secondary, tertiary = triad.nodes
        set_clock(secondary, 6 * DAY_S)
        triad.start()
        assert triad.checkout(for_s=DAY_S).status == 201
        wait_until(lambda: "6 days ahead" in primary.warnings(), "the warning", TRIAD_TIMEOUT_S)
        wait_until(lambda: "6 days behind" in secondary.warnings(), "the warning", TRIAD_TIMEOUT_S)
        assert triad.checkout().status == 201
        primary.kill()
        assert triad.wait_for_master() is secondary
        # A loan that had ended would go together with this lease.
        wait_until(lambda: not triad.pool()["holders"], "the end of the lease", TRIAD_TIMEOUT_S)
        assert triad.pool()["in_use"] == 1
        set_clock(secondary, 0)
        for node in secondary, tertiary:
            wait_until(lambda node=node: "clock" not in node.warnings(), "its end", TRIAD_TIMEOUT_S)
        assert triad.pool()["in_use"] == 1


def test_a_renewal_in_a_second_file_takes_over_on_all_servers(tmp_path, etcd):
    last = (datetime.now(UTC) + timedelta(days=2)).date()
    flags = "--license", tmp_path / "renewal.dat"
    with PalserverTriad(tmp_path, etcd, *flags, program=("-c", WITH_CLOCK)) as triad:
        triad.write_license(F=f"permanent 3 START={last + timedelta(days=1):%d-%b-%Y}")
        triad.nodes[0].license_file.replace(flags[1])
        triad.write_license(F=f"{last:%d-%b-%Y} 2")
        master, held = triad.start(), new_checkout_id()
        assert triad.checkout(held).status == 201
        assert triad.pool()["total"] == 2
        assert "expires" not in master.warnings()
        for node in triad.nodes:
            set_clock(node, 4 * DAY_S)
        wait_until(lambda: triad.pool()["total"] == 3, "the renewal", TRIAD_TIMEOUT_S)
        master.kill()
        assert triad.checkout(count=2).status == 201
        assert triad.checkout().status == 409
        assert triad.wait_for_master().renews(held)


def test_two_clocks_that_agree_decide_whether_the_license_has_ended(tmp_path, etcd):
    with PalserverTriad(tmp_path, etcd, program=("-c", WITH_CLOCK)) as triad:
        triad.write_license(F=f"{datetime.now(UTC) + timedelta(days=30):%d-%b-%Y} 5")
        master = triad.start()
        set_clock(master, 365 * DAY_S)
        wait_until(
            lambda: "according to that time" in master.warnings(), "the warning", TRIAD_TIMEOUT_S
        )
        assert triad.checkout().status == 201
        assert "expired" not in master.warnings()
        # First: while it is ahead, the first other clock that jumps would agree with it.
        set_clock(master, 0)
        wait_until(
            lambda: "according to that time" not in master.warnings(), "its end", TRIAD_TIMEOUT_S
        )
        for node in triad.nodes:
            set_clock(node, 0 if node is master else 365 * DAY_S)
        wait_until(lambda: "expired" in master.warnings(), "the license has ended", TRIAD_TIMEOUT_S)
        wait_until(lambda: triad.checkout().body.get("code") == -10, "the denial", TRIAD_TIMEOUT_S)
