"""Rereading a license with different server keys: lockout checks and the etcd restart."""

import asyncio
import selectors
from types import SimpleNamespace

import pytest

from palserver import clock
from palserver.triad.admin import key_rotation
from palserver.triad.etcd.client import EtcdError
from palserver.triad.etcd.tls_probe import HandshakeResult

HOSTS = "lic1", "lic2", "lic3"
CURRENT_KEYS = "a1", "b2", "c3"
KEYS_WITH_LIC3_REPLACED = "a1", "b2", "d4"
FAILOVER_S = 4.0


class VirtualTimeSelector(selectors.DefaultSelector):
    """Advances a virtual clock instead of blocking the event loop."""

    now = 0.0

    def select(self, timeout=None):
        """Advance the virtual clock by ``timeout``, and report no I/O events."""
        assert timeout is not None, "deadlock: the event loop has no timer to wait for"
        self.now += timeout
        assert self.now < 1000, "the coroutine did not finish in 1000 virtual seconds"
        return []


def run_in_virtual_time(coroutine, callbacks_at_s=None):
    """Return a coroutine's result and virtual duration, running callbacks at the given times."""
    selector = VirtualTimeSelector()
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selector)) as runner:
        loop = runner.get_loop()
        loop.time = lambda: selector.now
        for at_s, callback in (callbacks_at_s or {}).items():
            loop.call_at(at_s, callback)

        async def timed():
            clock.CLOCK_OVERRIDE.set(clock.Clock(loop.time, loop.time))
            return await coroutine, selector.now

        return runner.run(timed())


def approx_seconds(seconds):
    return pytest.approx(seconds, abs=0.3)  # Key rotation polls every 0.25 s.


def make_loaded_files(keys, hosts=HOSTS):
    """Return a stub of `LoadedConfigFiles` for a license with these server keys and hosts."""
    servers = [SimpleNamespace(host=host) for host in hosts]
    return SimpleNamespace(
        settings=SimpleNamespace(etcd_port=None),
        license=SimpleNamespace(servers=servers),
        server=servers[0],
        etcd_keys=keys,
        etcd_tls=SimpleNamespace(current="the context"),
    )


class StubTriadNode:
    """The triad server lic1, with its etcd supervisor."""

    def __init__(self):
        """Start as master of a healthy triad, with both peers registered in etcd."""
        self.view = SimpleNamespace(quorum=True, master="lic1", failover_s=FAILOVER_S)
        self.handshake_results = {}  # By host. Other hosts do not respond.
        self.registered_peers = {"lic2", "lic3"}
        self.is_etcd_available = True
        self.etcd_restart_times = []
        self.endpoint_updates = []
        self.files = make_loaded_files(CURRENT_KEYS)
        self.store = SimpleNamespace(
            local=SimpleNamespace(server="lic1", servers=HOSTS),
            cluster=SimpleNamespace(other_servers=self.registered_peers),
            view=lambda: self.view,
            etcd=SimpleNamespace(
                set_endpoints=self.endpoint_updates.append, key_range=str, read=self._read_etcd
            ),
        )
        self.supervisor = SimpleNamespace(update_trusted_keys=self._restart_etcd)
        self._set_trusted_keys(CURRENT_KEYS)

    async def probe_tls(self, member, tls):
        """Return the configured result of a TLS handshake with this etcd member."""
        assert tls == "the context"
        assert member.public_key == CURRENT_KEYS[HOSTS.index(member.host)]
        return self.handshake_results.get(member.host, HandshakeResult.UNKNOWN)

    async def _read_etcd(self, _keys):
        if not self.is_etcd_available:
            raise EtcdError("no leader")
        return ["the last write"]

    def _set_trusted_keys(self, keys):
        self.supervisor.members = [SimpleNamespace(public_key=key) for key in keys]
        self.supervisor.trusted_keys = set(keys)
        # The keys double as URLs, so that tests can tell which license the endpoints came from.
        self.supervisor.urls = keys

    def _restart_etcd(self, files):
        self.etcd_restart_times.append(clock.elapsed_s())
        self._set_trusted_keys(files.etcd_keys)

    def compare_keys(self, keys, hosts=HOSTS, callbacks_at_s=None):
        """Compare the current server keys with new ones. Return the result and its duration."""
        new_files = make_loaded_files(keys, hosts)
        return run_in_virtual_time(
            key_rotation.compare_server_keys(self, new_files), callbacks_at_s
        )

    def reread(self, keys):
        """Activate a license with these server keys."""
        self.files = make_loaded_files(keys)


@pytest.fixture
def node(monkeypatch):
    stub = StubTriadNode()
    monkeypatch.setattr(key_rotation, "probe_tls", stub.probe_tls)
    return stub


def locked_out_hosts(comparison):
    """Return the HOST of each "HOST is running and would be locked out" problem."""
    return [problem.partition(" is running")[0] for problem in comparison.problems]


@pytest.mark.parametrize(
    "old_keys, new_keys",
    [
        (CURRENT_KEYS, CURRENT_KEYS),
        (CURRENT_KEYS, CURRENT_KEYS[::-1]),
        (CURRENT_KEYS, ()),
        ((), CURRENT_KEYS),
        ((), ()),
    ],
)
def test_no_change_reported_for_same_keys_or_certificate_files(node, old_keys, new_keys):
    """An empty key list means that etcd uses certificate files instead of the license's keys."""
    node.reread(old_keys)
    comparison, elapsed_s = node.compare_keys(new_keys)
    assert comparison.changes == []
    assert comparison.problems == []
    assert elapsed_s == 0


def test_replacing_stopped_server_reports_removed_and_added_keys(node):
    node.registered_peers.remove("lic3")
    comparison, elapsed_s = node.compare_keys(KEYS_WITH_LIC3_REPLACED, ("lic1", "lic2", "lic4"))
    removed, added = comparison.changes
    assert "no longer" in removed
    assert "lic3: c3" in removed
    assert "new key for lic4: d4" in added
    assert comparison.problems == []
    assert elapsed_s == 0


@pytest.mark.parametrize(
    "handshake_result, expected_hosts",
    [
        (HandshakeResult.TRUSTED, ["lic3"]),
        (HandshakeResult.REJECTED_BY_PEER, ["lic3"]),
        (HandshakeResult.UNTRUSTED_KEY, []),
        (HandshakeResult.UNKNOWN_CA, []),
    ],
)
@pytest.mark.parametrize("is_registered", [True, False])
def test_tls_handshake_decides_whether_removed_key_is_still_in_use(
    node, handshake_result, expected_hosts, is_registered
):
    """A new license drops lic3's key, which would lock lic3 out if it still runs with that key.

    If its etcd member responds to a TLS handshake, that decides the question without a wait,
    whether or not the server is registered in etcd.
    """
    node.handshake_results["lic3"] = handshake_result
    if not is_registered:
        node.registered_peers.remove("lic3")
    comparison, elapsed_s = node.compare_keys(KEYS_WITH_LIC3_REPLACED)
    assert locked_out_hosts(comparison) == expected_hosts
    assert elapsed_s == 0
    assert all("key c3" in problem for problem in comparison.problems)


def test_replacing_all_keys_locks_out_only_running_servers(node):
    # lic1 is the local server, lic2 is stopped, and lic3 is running.
    node.registered_peers.remove("lic2")
    node.handshake_results["lic3"] = HandshakeResult.TRUSTED
    comparison, elapsed_s = node.compare_keys(("x7", "y8", "z9"))
    assert locked_out_hosts(comparison) == ["lic1", "lic3"]
    # Three keys are removed, and three added.
    assert len(comparison.changes) == 6
    assert elapsed_s == 0


@pytest.mark.parametrize("failover_s, expected_wait_s", [(FAILOVER_S, FAILOVER_S), (60, 15)])
@pytest.mark.parametrize("has_tls", [True, False])
def test_server_that_stays_registered_is_running_despite_no_handshake(
    node, failover_s, expected_wait_s, has_tls
):
    """A new license drops the key of lic3, which is registered in etcd but does not respond.

    Its etcd member may only be restarting, so the check waits for the registration to expire. If it
    does not, lic3 is reported as locked out.
    """
    node.view.failover_s = failover_s
    if not has_tls:
        node.files.etcd_tls = None
    comparison, elapsed_s = node.compare_keys(KEYS_WITH_LIC3_REPLACED)
    assert locked_out_hosts(comparison) == ["lic3"]
    assert elapsed_s == approx_seconds(expected_wait_s)


def test_key_check_waits_for_registration_of_crashed_server_to_expire(node):
    comparison, elapsed_s = node.compare_keys(
        KEYS_WITH_LIC3_REPLACED, callbacks_at_s={2: lambda: node.registered_peers.remove("lic3")}
    )
    assert comparison.problems == []
    assert elapsed_s == approx_seconds(2)


def test_unresponsive_server_is_not_reported_locked_out_without_quorum(node):
    node.view.quorum = False
    comparison, elapsed_s = node.compare_keys(KEYS_WITH_LIC3_REPLACED)
    assert comparison.problems == []
    assert elapsed_s == 0


def run_key_watcher(node, callbacks_at_s, is_busy=lambda: False):
    """Run the endless task that restarts etcd on key changes, for 60 virtual seconds."""

    async def watch():
        watcher = key_rotation.restart_etcd_on_key_change(node, node.supervisor, is_busy)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(watcher, 60)

    run_in_virtual_time(watch(), callbacks_at_s)


def test_reordered_keys_do_not_restart_etcd(node):
    run_key_watcher(node, callbacks_at_s={5: lambda: node.reread(CURRENT_KEYS[::-1])})
    assert node.etcd_restart_times == []


@pytest.mark.parametrize("busy_until_s, restart_s", [(0, 6), (9, 10), (99, 35)])
@pytest.mark.parametrize("keys", [KEYS_WITH_LIC3_REPLACED, ("a1", "b2", "b2")])
def test_new_keys_restart_etcd_once_after_admin_commands_finish(
    node, busy_until_s, restart_s, keys
):
    """The restart waits for one idle second, but for no more than 30 s."""
    run_key_watcher(
        node,
        callbacks_at_s={5: lambda: node.reread(keys)},
        is_busy=lambda: clock.elapsed_s() < busy_until_s,
    )
    assert node.etcd_restart_times == [approx_seconds(restart_s)]
    # The stub uses the keys as endpoint URLs.
    assert node.endpoint_updates == [keys]


@pytest.mark.parametrize("keys", [CURRENT_KEYS, ()])
def test_reread_without_new_keys_does_not_wait_for_master(node, keys):
    node.reread(keys)
    node.view.master = None
    result, elapsed_s = run_in_virtual_time(
        key_rotation.wait_for_etcd_restart(node, node.supervisor)
    )
    assert result is None
    assert elapsed_s == 0


@pytest.mark.parametrize("last_step", ["keys", "etcd", "master"])
@pytest.mark.parametrize("last_step_at_s, expected_wait_s", [(7, 7), (99, 20)])
def test_reread_waits_for_new_keys_etcd_quorum_and_master(
    node, last_step, last_step_at_s, expected_wait_s
):
    """The wait ends when the last of the three conditions is met, or times out after 20 s."""
    node.reread(KEYS_WITH_LIC3_REPLACED)
    node.is_etcd_available = False
    node.view.master = None
    steps = {
        "keys": lambda: setattr(node.supervisor, "trusted_keys", set(node.files.etcd_keys)),
        "etcd": lambda: setattr(node, "is_etcd_available", True),
        "master": lambda: setattr(node.view, "master", "lic2"),
    }
    last = steps.pop(last_step)
    first, second = steps.values()

    _, elapsed_s = run_in_virtual_time(
        key_rotation.wait_for_etcd_restart(node, node.supervisor),
        callbacks_at_s={1: first, 2: second, last_step_at_s: last},
    )
    assert elapsed_s == approx_seconds(expected_wait_s)
