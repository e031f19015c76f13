"""A reread with other server keys: what it refuses, and when the member restarts. Virtual time."""

import asyncio
import selectors
from hashlib import sha256
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from palserver import clock
from palserver.triad.admin import key_rotation
from palserver.triad.etcd.client import EtcdError
from palserver.triad.etcd.key_certificates import derive_member_credentials
from palserver.triad.etcd.tls_probe import HandshakeResult

HOSTS = "lic1", "lic2", "lic3"
KEYS = "a1", "b2", "c3"
NEW_THIRD = "a1", "b2", "d4"
FAILOVER_S = 4.0


class Time(selectors.DefaultSelector):
    """Lets the time pass for which the event loop would wait."""

    now = 0.0

    def select(self, timeout=None):
        """Return at once."""
        assert timeout is not None, "it waits for ever"
        self.now += timeout
        assert self.now < 1000, "it does not end"
        return []


def run(work, **later):
    """Return the result of a coroutine and its duration. ``at_5=act`` calls ``act`` after 5 s."""
    time = Time()
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(time)) as runner:
        loop = runner.get_loop()
        loop.time = lambda: time.now
        for name, act in later.items():
            loop.call_at(int(name.removeprefix("at_")), act)

        async def timed():
            clock.CLOCK_OVERRIDE.set(clock.Clock(loop.time, loop.time))
            return await work, time.now

        return runner.run(timed())


def about(seconds):
    return pytest.approx(seconds, abs=0.3)  # the code looks four times a second


def files_with(keys, hosts=HOSTS):
    servers = [SimpleNamespace(host=host) for host in hosts]
    return SimpleNamespace(
        settings=SimpleNamespace(etcd_port=None),
        license=SimpleNamespace(servers=servers),
        server=servers[0],
        etcd_keys=keys,
        etcd_tls=SimpleNamespace(current="the context"),
    )


class Machine:
    """The server lic1 and its member of etcd. ``outcomes`` are those of handshakes, by host."""

    def __init__(self):
        self.view = SimpleNamespace(quorum=True, master="lic1", failover_s=FAILOVER_S)
        self.outcomes, self.others, self.etcd_answers = {}, {"lic2", "lic3"}, True
        self.restarts, self.used_urls = [], []
        self.files = files_with(KEYS)
        self.store = SimpleNamespace(
            local=SimpleNamespace(server="lic1", servers=HOSTS),
            cluster=SimpleNamespace(other_servers=self.others),
            view=lambda: self.view,
            etcd=SimpleNamespace(
                set_endpoints=self.used_urls.append, key_range=str, read=self._read
            ),
        )
        self.member = SimpleNamespace(update_trusted_keys=self._admit)
        self._trust(KEYS)

    async def shake_hands(self, member, tls):
        """Stand in for the function of ``handshakes``."""
        assert tls == "the context"
        assert member.public_key == KEYS[HOSTS.index(member.host)]
        return self.outcomes.get(member.host, HandshakeResult.UNKNOWN)

    async def _read(self, _keys):
        if not self.etcd_answers:
            raise EtcdError("no leader")
        return ["the last write"]

    def _trust(self, keys):
        self.member.members = [SimpleNamespace(public_key=key) for key in keys]
        self.member.trusted_keys, self.member.urls = set(keys), keys

    def _admit(self, files):
        self.restarts.append(clock.elapsed_s())
        self._trust(files.etcd_keys)

    def compare(self, keys, hosts=HOSTS, **later):
        """Return the comparison with a license of these keys, and how long it took."""
        return run(key_rotation.compare_server_keys(self, files_with(keys, hosts)), **later)

    def reread(self, keys):
        """Put a license with these keys in force."""
        self.files = files_with(keys)


@pytest.fixture
def lic1(monkeypatch):
    machine = Machine()
    monkeypatch.setattr(key_rotation, "probe_tls", machine.shake_hands)
    return machine


def locked_out(comparison):
    return [harm.partition(" is running")[0] for harm in comparison.problems]


@pytest.mark.parametrize(
    "old, new", [(KEYS, KEYS), (KEYS, KEYS[::-1]), (KEYS, ()), ((), KEYS), ((), ())]
)
def test_the_same_keys_or_certificate_files_are_no_change(lic1, old, new):
    lic1.reread(old)
    assert lic1.compare(new) == (([], []), 0)


def test_the_dropped_and_the_added_key_are_named_with_their_hosts(lic1):
    lic1.others.remove("lic3")
    comparison, took_s = lic1.compare(NEW_THIRD, ("lic1", "lic2", "lic4"))
    removed, added = comparison.changes
    assert "no longer" in removed
    assert "lic3: c3" in removed
    assert "new key for lic4: d4" in added
    assert comparison.problems == []
    assert took_s == 0


@pytest.mark.parametrize(
    "outcome, hosts",
    [
        (HandshakeResult.TRUSTED, ["lic3"]),
        (HandshakeResult.REJECTED_BY_PEER, ["lic3"]),
        (HandshakeResult.UNTRUSTED_KEY, []),
        (HandshakeResult.UNKNOWN_CA, []),
    ],
)
@pytest.mark.parametrize("is_present", [True, False])
def test_a_member_that_answers_shows_whether_it_has_the_key(lic1, outcome, hosts, is_present):
    lic1.outcomes["lic3"] = outcome
    if not is_present:
        lic1.others.remove("lic3")
    comparison, took_s = lic1.compare(NEW_THIRD)
    assert locked_out(comparison) == hosts
    assert took_s == 0
    assert all("key c3" in harm for harm in comparison.problems)


def test_of_three_dropped_keys_those_of_this_server_and_a_running_one_are_refused(lic1):
    lic1.others.remove("lic2")
    lic1.outcomes["lic3"] = HandshakeResult.TRUSTED
    comparison, took_s = lic1.compare(("x7", "y8", "z9"))
    assert locked_out(comparison) == ["lic1", "lic3"]
    assert len(comparison.changes) == 6
    assert took_s == 0


@pytest.mark.parametrize("failover_s, limit_s", [(FAILOVER_S, FAILOVER_S), (60, 15)])
@pytest.mark.parametrize("has_tls", [True, False])
def test_a_server_that_stays_present_runs_though_its_member_is_silent(
    lic1, failover_s, limit_s, has_tls
):
    lic1.view.failover_s = failover_s
    if not has_tls:
        lic1.files.etcd_tls = None
    comparison, took_s = lic1.compare(NEW_THIRD)
    assert locked_out(comparison) == ["lic3"]
    assert took_s == about(limit_s)


def test_a_server_that_has_just_died_is_waited_for(lic1):
    comparison, took_s = lic1.compare(NEW_THIRD, at_2=lambda: lic1.others.remove("lic3"))
    assert comparison.problems == []
    assert took_s == about(2)


def test_without_a_quorum_nobody_is_known_to_run(lic1):
    lic1.view.quorum = False
    comparison, took_s = lic1.compare(NEW_THIRD)
    assert comparison.problems == []
    assert took_s == 0


def follow(lic1, is_busy, **later):
    async def work():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(
                key_rotation.restart_etcd_on_key_change(lic1, lic1.member, is_busy), 60
            )

    run(work(), **later)


def test_the_member_is_not_restarted_for_the_same_keys(lic1):
    follow(lic1, bool, at_5=lambda: lic1.reread(KEYS[::-1]))
    assert lic1.restarts == []


@pytest.mark.parametrize("busy_until_s, restart_s", [(0, 6), (9, 10), (99, 35)])
@pytest.mark.parametrize("keys", [NEW_THIRD, ("a1", "b2", "b2")])
def test_new_keys_restart_the_member_once_after_a_quiet_second(lic1, busy_until_s, restart_s, keys):
    follow(lic1, lambda: clock.elapsed_s() < busy_until_s, at_5=lambda: lic1.reread(keys))
    assert lic1.restarts == [about(restart_s)]
    assert lic1.used_urls == [keys]


@pytest.mark.parametrize("keys", [KEYS, ()])
def test_a_reread_without_new_keys_waits_for_no_master(lic1, keys):
    lic1.reread(keys)
    lic1.view.master = None
    assert run(key_rotation.wait_for_etcd_restart(lic1, lic1.member)) == (None, 0)


@pytest.mark.parametrize("last", ["keys", "etcd", "master"])
@pytest.mark.parametrize("at_s, took_s", [(7, 7), (99, 20)])
def test_a_reread_waits_for_the_restart_for_etcd_and_for_a_master(lic1, last, at_s, took_s):
    lic1.reread(NEW_THIRD)
    lic1.etcd_answers, lic1.view.master = False, None
    steps = {
        "keys": lambda: lic1.member.update_trusted_keys(lic1.files),
        "etcd": lambda: setattr(lic1, "etcd_answers", True),
        "master": lambda: setattr(lic1.view, "master", "lic2"),
    }
    lic1.member.update_trusted_keys = lambda files: setattr(
        lic1.member, "trusted_keys", set(files.etcd_keys)
    )
    later = {
        f"at_{at_s}": steps.pop(last),
        **dict(zip(["at_1", "at_2"], steps.values(), strict=True)),
    }
    assert run(key_rotation.wait_for_etcd_restart(lic1, lic1.member), **later)[1] == about(took_s)


def test_the_certificates_of_a_key_never_change():
    """The digests are those of 0.5.0, whose members must serve beside those of later releases."""
    keys = [Ed25519PrivateKey.from_private_bytes(bytes([number]) * 32) for number in (1, 2, 3)]
    public = [each.public_key().public_bytes_raw().hex() for each in keys]
    derived = derive_member_credentials(keys[0], "lic1", [*public, public[0]])
    digests = [
        sha256(each).hexdigest()[:16] for each in (derived.trust_anchors, derived.identity_pem)
    ]
    assert digests == ["964ba04bc4357448", "5065313cf2fc4155"]
