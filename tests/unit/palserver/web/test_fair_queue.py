"""Ranks and fair shares, on a virtual clock: the server works on one request at a time."""

from collections import Counter, defaultdict
from heapq import heappop, heappush
from itertools import count
from statistics import median

import pytest

from palserver.model.timing import NEVER
from palserver.web.fair_queue import MAX_QUEUED, MAX_WAIT_S, SLICE_S, FairQueue, Priority

COSTS_S = {Priority.REPORT: 0.002, Priority.HANDSHAKE: 0.001}
COST_S = 0.0002
REFUSED_S = 0.5


class Server:
    """Each connection asks again when ``pause_s`` have passed since its answer."""

    def __init__(self):
        self.now, self.longest_turn_s = 0.0, 0.0
        self.waits, self.refused, self.busy_s = defaultdict(list), Counter(), Counter()
        self.shares = FairQueue(self._decide)
        self._arrivals, self._begun, self._numbers = [], [], count()

    def add(self, rank, address, connections=1, *, pause_s=0.0, cost_s=None):
        """Add connections that begin now."""
        for _ in range(connections):
            self._ask(self.now, (rank, address, pause_s, cost_s or COSTS_S.get(rank, COST_S)))
        return rank, address

    def run(self, seconds):
        """Let the time pass; what was measured before is dropped."""
        for each in self.waits, self.refused, self.busy_s:
            each.clear()
        until, self.longest_turn_s = self.now + seconds, 0.0
        while self.now < until:
            began = self.now
            while self._arrivals and self._arrivals[0][0] <= began:
                at, _, client = heappop(self._arrivals)
                account = self.shares.get_bucket(*client[:2])
                if self.shares.try_admit(account, self.now):
                    self._begun.append((at, client))
                else:
                    self.shares.enqueue(account, (at, client), self.now)
            next_at = self.shares.run_slice(self.now)
            while self._begun:
                self._work(*self._begun.pop(0))
            self.longest_turn_s = max(self.longest_turn_s, self.now - began)
            next_at = min(next_at, self._arrivals[0][0] if self._arrivals else NEVER, until)
            self.now = max(self.now + 1e-5, next_at)
        return self

    def _ask(self, at, client):
        heappush(self._arrivals, (at, next(self._numbers), client))

    def _decide(self, ticket, may_begin):
        if may_begin:
            self._begun.append(ticket)
        else:
            self.refused[ticket[1][:2]] += 1
            self._ask(self.now + REFUSED_S, ticket[1])

    def _work(self, at, client):
        rank, address, pause_s, cost_s = client
        self.waits[rank, address].append(self.now - at)
        self.now += cost_s
        self.busy_s[rank, address] += cost_s
        self.shares.get_bucket(rank, address).record_cost(cost_s)
        self._ask(self.now + pause_s, client)


@pytest.mark.parametrize(
    "rank", [Priority.STATUS, Priority.CHECKOUT, Priority.HANDSHAKE, Priority.REPORT]
)
@pytest.mark.parametrize("addresses", [1, 20])
def test_loops_neither_delay_nor_fail_the_others(rank, addresses):
    """Also when one program loops on twenty machines."""
    server = Server()
    for number in range(addresses):
        server.add(rank, f"loop{number}", 200)
    pauses_s = {
        Priority.RENEWAL: 0.07,
        Priority.CHECKOUT: 0.05,
        Priority.HANDSHAKE: 0.23,
        Priority.REPORT: 0.31,
    }
    good = [server.add(each, "good", pause_s=pause_s) for each, pause_s in pauses_s.items()]
    server.run(3).run(3)
    for each in good:
        assert len(server.waits[each]) > 2.5 / pauses_s[each[0]]
        assert median(server.waits[each]) <= COSTS_S[Priority.REPORT]
        assert server.refused[each] == 0
    if rank is not Priority.HANDSHAKE:  # Handshakes may use all idle time.
        assert sum(server.busy_s.values()) < 3 / 2
    assert server.longest_turn_s < 15 * SLICE_S
    is_refused = server.refused[rank, "loop0"] > 0
    assert is_refused == (rank in {Priority.CHECKOUT, Priority.REPORT})


@pytest.mark.parametrize("rank", [Priority.RENEWAL, Priority.CHECKOUT, Priority.HANDSHAKE])
def test_one_address_alone_gets_the_whole_server(rank):
    """The head node of a cluster. Renewals and reports of others do not change that."""
    server = Server()
    head = server.add(rank, "head", 1_000)
    others = [
        server.add(each, "desktop", pause_s=0.5) for each in (Priority.STATUS, Priority.REPORT)
    ]
    server.run(5)
    assert not server.refused or rank is Priority.RENEWAL
    assert server.busy_s[head] > 0.95 * 5
    assert all(server.waits[each] for each in others) or rank is Priority.RENEWAL


@pytest.mark.parametrize("other_priority", [Priority.CHECKOUT, Priority.HANDSHAKE])
def test_office_reconnects_at_full_speed_beside_other_client(other_priority):
    server = Server()
    server.add(other_priority, "desktop", pause_s=1)
    office = server.add(Priority.HANDSHAKE, "office", 400, pause_s=60, cost_s=0.01)
    server.run(4.5)
    assert len(server.waits[office]) == 400


def test_addresses_take_turns_at_handshakes():
    server = Server()
    flood = server.add(Priority.HANDSHAKE, "flood", 1_000)
    office = server.add(Priority.HANDSHAKE, "office", 10)
    server.run(1)
    assert server.busy_s[office] == pytest.approx(server.busy_s[flood], rel=0.05)


def test_stale_handshakes_do_not_use_up_turn():
    decisions = []
    queue = FairQueue(
        lambda *decision: decisions.append(decision), is_stale=lambda ticket: ticket == "stale"
    )
    for ticket in ("stale", "stale", "live"):
        queue.enqueue(queue.get_bucket(Priority.HANDSHAKE, "office"), ticket, 0.0)
        queue.enqueue(queue.get_bucket(Priority.HANDSHAKE, "flood"), "flood", 0.0)
    queue.run_slice(0.0)
    assert decisions == [("stale", False), ("stale", False), ("live", True)]


def test_a_burst_from_one_address_is_not_refused():
    """A terminal server at nine o'clock, while another desktop checks out."""
    server = Server()
    server.add(Priority.CHECKOUT, "desktop", pause_s=0.05)
    burst = server.add(Priority.CHECKOUT, "terminal server", 1_500, pause_s=60)
    assert len(server.run(1).waits[burst]) == 1_500


def test_the_limit_ends_with_the_pressure():
    """Here the other client leaves."""
    server = Server()
    loop = server.add(Priority.CHECKOUT, "loop", 200)
    server.run(3).add(Priority.CHECKOUT, "good", pause_s=60)
    assert server.run(2).refused[loop]
    server.run(1).run(1)
    assert server.refused[loop] == 0
    assert round(server.busy_s[loop], 1) == 1.0


def test_a_late_exchange_with_etcd_holds_back_a_loop_that_is_alone():
    """Then the event loop is idle most of the time. Renewals go on at full speed."""
    server = Server()
    loop = server.add(Priority.REPORT, "loop", 16)
    assert server.run(3).busy_s[loop] > 2.9
    renewals = server.add(Priority.RENEWAL, "", 1_000, pause_s=60)
    server.shares.throttle_all(server.now)
    assert server.run(2).busy_s[loop] < 0.6
    assert max(server.waits[renewals]) < 1.1 * 1_000 * COST_S


def test_shares_are_equal_in_time_whatever_the_connections_and_requests():
    """One has many connections and large pages."""
    server = Server()
    greedy = server.add(Priority.REPORT, "greedy", MAX_QUEUED, cost_s=0.005)
    modest = server.add(Priority.REPORT, "modest", 4, cost_s=0.001)
    server.add(Priority.CHECKOUT, "good", pause_s=0.05)
    server.run(3).run(5)
    assert server.busy_s[greedy] == pytest.approx(server.busy_s[modest], rel=0.2)


def test_a_loop_on_reports_yields_to_the_checkouts_of_its_own_address():
    """Behind a NAT, or on a terminal server."""
    server = Server()
    loop = server.add(Priority.REPORT, "nat", 200)
    good = server.add(Priority.CHECKOUT, "nat", pause_s=0.05)
    server.run(3).run(3)
    assert median(server.waits[good]) <= SLICE_S
    assert set(server.refused) == {loop}


def test_renewals_come_first_then_checkouts_then_reports():
    """All arrive at once, in the opposite order."""
    shares, order = FairQueue(lambda ticket, _: order.append(ticket)), []
    for rank in reversed(Priority):
        for number in range(50):
            shares.enqueue(shares.get_bucket(rank, f"pc{number}"), rank, 0.0)
    for _ in range(300):
        shares.run_slice(0.0)
    assert order == sorted([*Priority] * 50)


def test_in_a_true_overload_no_renewal_is_refused_and_handshakes_still_move():
    """More desktops ask than the server can answer in the time that a request may wait."""
    server = Server()
    renewals = server.add(Priority.RENEWAL, "", 15_000, pause_s=40)
    checkouts = server.add(Priority.CHECKOUT, "head", 100, pause_s=40)
    handshake = server.add(Priority.HANDSHAKE, "late", pause_s=40)
    server.run(5)
    assert len(server.waits[renewals]) == 15_000
    assert server.refused[renewals] == 0
    assert server.refused[checkouts] >= 100
    assert server.waits[handshake][0] < MAX_WAIT_S + 0.1


def test_idle_accounts_are_forgotten_and_debts_are_not():
    """Otherwise each address would cost memory for ever, or a loop would begin anew."""
    server = Server()
    loop, once = (
        server.add(Priority.REPORT, "loop", 8),
        server.add(Priority.REPORT, "once", pause_s=60),
    )
    before = {each: server.shares.get_bucket(*each) for each in (loop, once)}
    server.run(3).shares.prune_idle_buckets(server.now)
    assert [server.shares.get_bucket(*each) is before[each] for each in (loop, once)] == [
        True,
        False,
    ]


def test_what_the_store_spends_on_a_checkout_counts_towards_the_share():
    def begun(storing_s, *, has_rival):
        shares, count = FairQueue(lambda *_: None, storing_s), 0
        if has_rival:
            shares.try_admit(shares.get_bucket(Priority.CHECKOUT, "good"), 0.0)
        while count < 10_000 and shares.try_admit(
            shares.get_bucket(Priority.CHECKOUT, "loop"), 0.0
        ):
            count += 1
            shares.run_slice(0.0)
        return count

    assert begun(0.001, has_rival=True) < begun(0.0, has_rival=True) / 5
    assert begun(0.001, has_rival=False) == 10_000


@pytest.mark.parametrize("cost_s", [0.05, 0.2, 0.4])
def test_a_loop_on_a_long_page_keeps_to_its_share(cost_s):
    """The console of a license with thousands of features, on a slow machine."""
    server = Server()
    loop = server.add(Priority.REPORT, "loop", 4, cost_s=cost_s)
    server.add(Priority.CHECKOUT, "good", pause_s=0.05)
    assert 0.1 * 30 < server.run(20).run(30).busy_s[loop] < 0.3 * 30
