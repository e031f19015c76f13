"""After growing, shrinking, replacing or moving, retired machines cannot take production down."""

import shutil
from contextlib import suppress
from dataclasses import replace
from itertools import count

import pytest

from palserver.config.split_brain import status_probe
from palserver.config.split_brain.startup_gate import RESTART_GRACE_S
from palserver.model.requests import Checkout, ClientCall
from tests.simulation.etcd_triad.etcd_cluster import MEMBERS
from tests.simulation.etcd_triad.servers import HOST, PORTS, VirtualServer
from tests.simulation.etcd_triad.stepping import run_until, status, unstarted, wait, warnings

SEATS = 3
TWICE = "can be granted twice"


class Machines(dict):
    """The machines ``a`` to ``d``. A license is a word with its servers, such as ``abc``."""

    def __init__(self, history, folder):
        self.history = history
        self._ids = count()
        spare = VirtualServer(
            "tertiary", folder, history.etcd, history._clock(), ttl_s=history.ttl_s, uses_wire=False
        )
        spare.port += 1
        history.nodes += (spare,)
        super().__init__(zip("abcd", history.nodes, strict=True))
        # The usual checkers assume one triad with one license.
        history.etcd.on_write = lambda *_: None
        for server in history.nodes:
            server.peers = history.nodes
            server.after_turn = server.on_term = lambda *_: None

    async def ask(self, addresses, **_):
        """Replaces `probe_servers`."""
        found = []
        for server in self.values():
            if (address := f"{server.port}@{HOST}") in addresses:
                with suppress(OSError):
                    _, reply = await server._look_at(server, server.port)
                    found.append(status_probe.parse_status(address, reply))
        return found

    def install(self, names, word, hostid="ANY"):
        """Put a license on the disks of these machines."""
        lines = [f"SERVER {HOST} {hostid} {self[each].port}" for each in word]
        lines[0] += " PRIMARY_IS_MASTER" * (len(word) == 3)
        lines += ["VENDOR acme", f"FEATURE F acme 1.0 permanent {SEATS} BORROW SIGN=0123ABCD", ""]
        for name in names:
            server = self[name]
            server.install("\n".join(lines))
            server._settings = replace(server._settings, node=[*PORTS][word.index(name)])

    def start(self, names, word="", hostid="ANY"):
        """Start or restart machines, with a new license if one is given."""
        self.stop(names)
        if word:
            self.install(names, word, hostid)
        for server in map(self.get, names):
            server.start()
            server.loop.start(server.admin.previous_servers.watch())
        wait(self.history, 2)

    def stop(self, names):
        """Shut machines down."""
        running = [self[name] for name in names if self[name].node]
        for server in running:
            server.stop()
        self.wait_until(lambda: not any(each.node for each in running))

    def reread(self, name, **flags):
        """Run ``palserver reread``, which must succeed."""
        task = self[name].administer("reread", **flags)
        self.wait_until(task.done)
        assert task.result()
        wait(self.history, 2)

    def copy(self, source, target):
        """Copy a state folder."""
        shutil.copytree(self[source].state_dir, self[target].state_dir, dirs_exist_ok=True)

    def wait_until(self, condition):
        """Let virtual time pass."""
        run_until(self.history.world, condition)

    def serves(self, names):
        """Whether one of these machines is master."""
        return any(self[name].may_serve for name in names)

    def borrow(self, names, attempts=SEATS + 1):
        """Try to borrow seats from each of these machines, and count the grants."""
        replies = []
        for server in map(self.get, names * attempts):
            holder = {"user": f"user{next(self._ids)}", "host": "pc"}
            request = Checkout(
                id=holder["user"], feature="F", version="1.0", count=1, holder=holder, for_s=9000
            )
            call = ClientCall(request=request)
            server.loop.enter(lambda s=server, call=call: replies.append(s.node.handle_call(call)))
        wait(self.history, 1)
        return sum(each.result().status == 201 for each in replies)

    def set_up(self, word, hostid="ANY"):
        """Start a new site, and borrow one seat."""
        self.start(word, word, hostid)
        self.wait_until(lambda: self.serves(word))
        assert self.borrow(word, 1) == 1


@pytest.fixture
def site(monkeypatch):
    with unstarted() as history:
        machines = Machines(history, history.nodes[0].state_dir.parents[1] / "spare")
        monkeypatch.setattr(status_probe, "probe_servers", machines.ask)
        yield machines


def grow_from_a_copy(site):
    site.set_up("d")
    site.stop("d")
    site.copy("d", "a")
    site.start("abc", "abc")


def shrink_to_the_master(site):
    """The etcd members stop too, so the master key is still there when they return."""
    site.set_up("abc")
    for member in MEMBERS:
        site.history.etcd.stop(member)
    site.stop("bc")
    site.start("a", "a")
    site.history.etcd.heal(*MEMBERS[1:])


def shrink_to_the_tertiary(site):
    site.set_up("abc")
    site.stop("ab")
    site.start("c", "c")


def shrink_to_a_new_machine(site):
    site.set_up("abc")
    site.stop("abc")
    site.copy("a", "d")
    site.start("d", "d")


def replace_by_restarts(site):
    site.set_up("abc")
    site.stop("a")
    site.start("bcd", "bcd")


def replace_by_reread(site):
    site.set_up("abc")
    site.stop("c")
    site.install("ab", "abd")
    site.reread("a")
    site.start("d", "abd")


def replace_and_reuse_for_tests(site):
    replace_by_reread(site)
    site.start("c", "c")
    assert site.borrow("c") == 0
    site.reread("c", force=True)


def move(site):
    site.set_up("a")
    site.stop("a")
    site.copy("a", "d")
    site.start("d", "d")


@pytest.mark.parametrize(
    "procedure, production, retired, both_serve",
    [
        (grow_from_a_copy, "abc", "d", True),
        (shrink_to_the_master, "a", "bc", False),
        (shrink_to_the_tertiary, "c", "ab", False),
        (shrink_to_a_new_machine, "d", "abc", True),
        (replace_by_restarts, "bcd", "a", False),
        (replace_by_reread, "abd", "c", False),
        (replace_and_reuse_for_tests, "abd", "c", True),
        (move, "d", "a", True),
    ],
)
def test_production_outlasts_its_retired_machines(site, procedure, production, retired, both_serve):
    procedure(site)
    site.wait_until(lambda: site.serves(production))
    site.start(retired)
    for _ in range(int(RESTART_GRACE_S) + 3):
        assert site.serves(production)
        wait(site.history, 1)
    assert site.borrow(production, 1) == 1

    site.start(production)
    site.wait_until(lambda: site.serves(production))
    assert site.borrow(production) == SEATS - 2
    assert site.borrow(retired) == (SEATS - 1 if both_serve else 0)
    assert any(TWICE in each for each in warnings(site[production[0]])) is both_serve
    assert not any("gives_way_to" in status(site[name]) for name in production)


def test_a_member_grants_nothing_with_the_single_license_that_it_once_served(site):
    site.set_up("a")
    for _ in range(2):
        site.start("abc", "abc")
        site.wait_until(lambda: site.serves("abc"))
        wait(site.history, 1)
        for _ in range(2):
            site.start("a", "a")
            site.wait_until(lambda: site.serves("b"))
            assert site.borrow("a") == 0
        site.stop("bc")
        site.wait_until(lambda: site.serves("a"))
    assert site.borrow("a") == SEATS - 1


def test_a_new_wait_does_not_revive_an_earlier_one(site):
    replace_and_reuse_for_tests(site)
    site.stop("bd")
    site.start("a", "a")
    assert site.borrow("a") == SEATS - 1


def test_a_reread_that_leaves_a_running_triad_begins_a_wait(site):
    """The server is still a standby of the old triad at that moment."""
    site.set_up("abc")
    server = site["c"]
    server.install(server.license.replace("27001", "27008").replace("27002", "27009"))
    site.reread("c", force=True)
    assert "still serves" in server.node.suspension_reason


@pytest.mark.parametrize("has_new_term", [True, False])
def test_an_upgrade_ignores_a_replaced_machine(site, has_new_term):
    """Under 0.5.0, only the seat table records the new SERVER lines, at the next election."""
    replace_and_reuse_for_tests(site)
    if has_new_term:
        site.start("a")
    for names in ["abd"] if has_new_term else "dba":
        site.stop(names)
        for name in names:
            (site[name].state_dir / "waits.json").unlink(missing_ok=True)
            (site[name].state_dir / "served.json").unlink(missing_ok=True)
        site.start(names)
        site.wait_until(
            lambda: [status(site[e])["state"] for e in "abd"] == ["master", "standby", "standby"]
        )
    assert site.borrow("abd") == SEATS - 1


def test_two_single_servers_from_one_triad_settle_on_different_terms(site):
    shrink_to_the_tertiary(site)
    site.stop("c")
    site.start("a", "a")
    site.start("c")
    terms = []
    for _ in range(2):
        wait(site.history, 4)
        terms.append({site[name].term for name in "ac"})
    assert terms[0] == terms[1]
    assert len(terms[0]) == 2


@pytest.mark.parametrize(
    "hostid, has_new_folder, is_unrelated",
    [("0000000b", True, True), ("0000000b", False, False), ("0000000a", True, False)],
)
def test_a_triad_ignores_only_an_unrelated_server_at_a_members_address(
    site, monkeypatch, hostid, has_new_folder, is_unrelated
):
    owned = ["0000000a", "0000000b"]
    monkeypatch.setattr("palserver.config.files.loader.get_local_hostids", lambda _: owned)
    site.set_up("abc", "0000000a")
    site.stop("abc")
    if has_new_folder:
        site["c"].lose_disk()
    site.start("c", "c", hostid)
    site.start("ab")
    wait(site.history, 5)
    assert site.borrow("ab") == (SEATS - 1 if is_unrelated else 0)
    assert any("unrelated" in each for each in warnings(site["a"])) is is_unrelated
