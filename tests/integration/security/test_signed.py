"""Test that only answers count which a licensed server has signed (K1 to K6)."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from palclient import (
    AsyncClient,
    CheckoutDenied,
    Client,
    ConfigError,
    Lease,
    NoServerReachable,
    PalError,
    checkout,
)
from palclient.cli.exit_codes import get_exit_code
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.file.signing import SigningKey, new_key
from palclient.licenses.file.text_signing import sign_license
from tests.support.processes.children import SLOW_HEARTBEAT_S, wait_until
from tests.support.stubs import faulty_servers
from tests.support.stubs.null_node import build_response
from tests.support.stubs.scripted_nodes import StubMaster

PUBLISHER, SERVER = new_key(), new_key()


def license_text(
    *,
    publisher: SigningKey = PUBLISHER,
    server: SigningKey = SERVER,
    feature: str = "X permanent 5",
    other: str = "",
) -> str:
    """Return a license for one server, signed by the publisher."""
    lines = [
        "FEATURE {} palisade 1.0 {} {}\n".format(*sold.split()) for sold in (feature, other) if sold
    ]
    return sign_license(
        f"SERVER lic1 001122334455 27000 KEY={server.public.hex()}\nVENDOR palisade\n"
        + "".join(lines),
        publisher,
    )


def increment(publisher: SigningKey) -> str:
    """Return a signed line that adds a seat of X."""
    head = license_text().partition("FEATURE")[0]
    text = sign_license(f"{head}INCREMENT X palisade 1.0 permanent 1\n", publisher)
    return text.removeprefix(head)


def problem(name: str, status: int) -> str:
    """Return the members of a problem."""
    return f'"type":"urn:palclient:problem:{name}","title":"{name}","status":{status},"code":-41'


class SigningMaster:
    """A master that signs its answers; a test may change how."""

    def __init__(self, text: str | None = None, key: SigningKey = SERVER) -> None:
        self.master = StubMaster()
        self.text = license_text() if text is None else text
        self.key = key
        self.licenses_sent = 0
        self.spoil: Callable[[bytes], bytes] = lambda reply: reply
        self.last_nonce = "0"
        self.signs_last_nonce = False

    def __call__(self, visit: faulty_servers.StubConnection) -> None:
        """Serve one connection."""
        while request := visit.read_request():
            target = request.split(b" ", 2)[1].decode()
            self.master.request_log.append((visit.number, request.split(b" ")[0].decode(), target))
            visit.send(self.spoil(self.signed(request, self.master.respond(request))))

    def signed(self, request: bytes, reply: bytes) -> bytes:
        """Return the reply with a signature, and with the license if the client lacks it."""
        head, _, body = reply.partition(b"\r\n\r\n")
        digest = sha256(self.text.encode("utf-8", "replace")).hexdigest()
        if digest.encode() not in request:
            self.licenses_sent += 1
            body = json.dumps({**json.loads(body), "license": self.text}).encode()
        nonce = re.search(rb"\r\nNonce: (\w+)\r\n", request)
        assert nonce
        used, self.last_nonce = self.last_nonce, nonce[1].decode()
        status = head.split(b" ")[1].decode()
        answered = used if self.signs_last_nonce else self.last_nonce
        asked = (answered.encode(), *request.split(b" ")[:2], request.partition(b"\r\n\r\n")[2])
        subject = sha256(b"\n".join(asked)).hexdigest()
        text = f"palclient answer 1\nrequest {subject}\n{status}\n{digest}\n".encode() + body
        signature = f"{digest}.{self.key.public.hex()}.{self.key.private.sign(text).hex()}"
        head = re.sub(rb"(?i)content-length: \d+", b"Content-Length: %d" % len(body), head)
        return b"%b\r\nPalclient-Signature: %b\r\n\r\n%b" % (head, signature.encode(), body)


@contextmanager
def client_of(master: SigningMaster, *keys: SigningKey) -> Iterator[Client]:
    """Yield a client that trusts these publishers."""
    with (
        faulty_servers.StubServer(master) as server,
        Client(
            f"{server.port}@127.0.0.1",
            publisher_keys=[key.public.hex() for key in keys or [PUBLISHER]],
        ) as client,
    ):
        yield client
        # A server that the client does not believe cannot confirm a return; do not wait for it.
        client.close(timeout=0)


def refusal(master: SigningMaster, *keys: SigningKey) -> str:
    """Return why no seat is taken."""
    with client_of(master, *keys) as client, pytest.raises(NoServerReachable) as caught:
        client.checkout("X", timeout=0)
    assert "No license server presented" in str(caught.value)
    return caught.value.probes[0].detail


def test_signed_seats_are_taken_renewed_and_returned() -> None:
    """K2: the license comes once; every answer has a signature of its own."""
    master = SigningMaster()
    with client_of(master) as client:
        with client.checkout("X") as lease:
            lease._session.leases.make_all_due(0)
            wait_until(lambda: client.counters.renewals > 0, "the lease is renewed")
        client.checkout("X", count=5).checkin()
    assert master.licenses_sent == 1


def test_an_event_loop_checks_signatures_too() -> None:
    """K3."""

    async def check_out(servername: str, key: str, timeout_s: float = 30) -> bool:
        async with (
            AsyncClient(servername, publisher_keys=[key]) as client,
            client.checkout("X", timeout=timeout_s) as lease,
        ):
            return lease.valid

    with faulty_servers.StubServer(SigningMaster()) as server:
        servername = f"{server.port}@127.0.0.1"
        assert asyncio.run(check_out(servername, PUBLISHER.public.hex()))
        with pytest.raises(NoServerReachable):
            asyncio.run(check_out(servername, SERVER.public.hex(), timeout_s=0))


def test_each_of_several_publisher_keys_counts() -> None:
    """K4: so that keys can be changed."""
    with client_of(SigningMaster(), new_key(), PUBLISHER) as client:
        client.checkout("X").checkin()


@pytest.mark.parametrize(
    "master, words",
    [
        (SigningMaster(license_text(publisher=new_key())), "not signed by the publisher"),
        (SigningMaster("a\0b\0\0"), "not signed by the publisher"),
        (SigningMaster("\ud800"), "not signed by the publisher"),
        (
            SigningMaster(license_text() + increment(new_key())),
            "line for X that the publisher has not",
        ),
        (SigningMaster(key=new_key()), "its key is not in the license"),
        (SigningMaster(license_text(feature="Y permanent 5")), "no signed line for X"),
        (SigningMaster(license_text(feature="X 1-jan-2020 5")), "license for X has expired"),
        (
            SigningMaster(license_text(feature="X permanent 5").replace("5 \\", "9 \\")),
            "not signed",
        ),
    ],
)
def test_each_link_of_the_chain_is_checked(master: SigningMaster, words: str) -> None:
    """K5."""
    assert words in refusal(master)


def test_more_seats_than_licensed_are_refused() -> None:
    """K5: a server cannot grant what the publisher has not sold."""
    with (
        client_of(SigningMaster()) as client,
        pytest.raises(NoServerReachable, match="only 5 seats of X"),
    ):
        client.checkout("X", count=6, timeout=0)


def test_a_copied_line_adds_no_seats() -> None:
    """K1: servers and clients use the same reader."""
    read = read_license_file((license_text() + increment(PUBLISHER) * 2).encode())
    assert [line.count for line in read.features] == [5, 1]
    assert "same signature as line 5" in read.errors[0].message


def test_a_grant_is_checked_however_its_members_are_written() -> None:
    """K5: an escaped name is the same member."""
    master = SigningMaster()
    honest = master.master.respond
    with client_of(master) as client:
        # With the first answer comes the license, which has the names written anew.
        client.checkout("X").checkin()
        master.master.respond = lambda request: honest(request).replace(b'"seq"', b'"\\u0073eq"')
        with pytest.raises(NoServerReachable, match="only 5 seats of X"):
            client.checkout("X", count=6, timeout=0)


def test_changed_replayed_and_unsigned_answers_do_not_count() -> None:
    """K3: each has its own words."""
    plain = SigningMaster()
    plain.spoil = lambda reply: re.sub(rb"Palclient-Signature: \S+\r\n", b"", reply)
    assert refusal(plain) == "its answer is not signed"
    changed = SigningMaster()
    changed.spoil = lambda reply: reply.replace(b'"ttl_s":180', b'"ttl_s":999').replace(
        b'"ttl_s": 180', b'"ttl_s": 999'
    )
    assert "does not match this answer" in refusal(changed)
    replayed = SigningMaster()
    replayed.signs_last_nonce = True
    assert "does not match this answer and request" in refusal(replayed)


def test_an_unsigned_renewal_neither_keeps_nor_ends_a_lease() -> None:
    """K3: it counts as no answer."""
    master = SigningMaster()
    with client_of(master) as client, client.checkout("X") as lease:
        until = lease._record.valid_until
        master.spoil = lambda reply: re.sub(rb"Palclient-Signature: \S+\r\n", b"", reply)
        asked = len(master.master.request_log)
        lease._session.leases.make_all_due(0)
        wait_until(lambda: len(master.master.request_log) > asked, "a renewal is sent")
        assert lease._record.valid_until == until
        assert lease.valid
        master.spoil = lambda reply: reply


def test_a_signed_grant_that_is_not_in_the_protocol_is_no_seat() -> None:
    """K3: also a licensed server may be broken."""
    master = SigningMaster()
    honest = master.master.respond
    master.master.respond = lambda request: honest(request).replace(
        b'"count": 1', b'"count": "all"'
    )
    assert refusal(master) == "its grant has no count of seats"


ABOUT = '"node":"n","role":"primary","cluster":"c","term":1'
OTHER_FEATURE = license_text(feature="Y permanent 5")


@pytest.mark.parametrize(
    "result", ['{"ttl_s":900}', '{"ttl_s":0}', f"{{{problem('lease-unknown', 404)}}}"]
)
def test_a_server_licensed_for_another_feature_neither_keeps_nor_ends_a_lease(result: str) -> None:
    """K3, K5: the same publisher has signed its license, but not for the feature of the lease."""
    master = SigningMaster()
    with client_of(master) as client, client.checkout("X") as lease:
        until, honest, text = lease._record.valid_until, master.master.respond, master.text
        master.text = OTHER_FEATURE
        master.master.respond = lambda request: with_results(honest(request), result)
        renew_twice(lease, master)
        assert lease._record.valid_until == until
        assert lease.valid is True
        master.text, master.master.respond = text, honest
        wait_until(lambda: client.counters.renewals > 0, "the licensed server renews the lease")


def test_of_a_batch_only_the_licensed_features_are_renewed() -> None:
    """K5: a feature that was taken out of the license costs the others nothing."""
    master = SigningMaster(license_text(other="Y permanent 5"))
    with client_of(master) as client, client.checkout("X") as gone, client.checkout("Y") as kept:
        until = gone._record.valid_until
        master.text = OTHER_FEATURE
        before = kept._record.valid_until
        kept._session.leases.make_all_due(0)
        wait_until(lambda: kept._record.valid_until > before, "the licensed feature is renewed")
        renew_twice(gone, master)
        assert gone._record.valid_until == until
        assert gone.valid is True


def test_a_server_licensed_for_another_feature_tells_nothing_about_the_triad() -> None:
    """K3: it could name another cluster, which ends leases, or confirm a return in vain."""
    master = SigningMaster()
    with client_of(master) as client:
        lease, text = client.checkout("X"), master.text
        assert client.status().nodes[0].state == "master"
        master.text, honest, term = OTHER_FEATURE, master.master.respond, lease.term
        # Its report is shown, as to a new process, but the client learns nothing from it.
        master.master.respond = lambda request: honest(request).replace(b'"term":1', b'"term":9')
        assert client.status().nodes[0].term == 9
        assert lease.term == term
        master.master.respond = lambda _: build_response(
            b"404 Not Found", f"{{{ABOUT},{problem('feature-unknown', 404)}}}"
        )
        with pytest.raises(NoServerReachable, match="no signed line for X"):
            client.checkout("X", timeout=0)
        master.master.respond = honest
        lease.checkin()
        assert lease.id in lease._session.leases.pending_checkins
        master.text = text


def test_a_server_licensed_for_another_feature_does_not_take_back_a_borrowed_seat(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """K3, B3: else the file would be removed while the seat stays taken for days."""
    for name in ("HOME", "XDG_STATE_HOME", "WIN_PD_OVERRIDE_LOCAL_APPDATA"):
        monkeypatch.setenv(name, str(tmp_path))
    with (
        FakeTriad(features={"X": 1}, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S) as triad,
        Client(triad.servername) as client,
    ):
        client.borrow("X", for_s=3600)
        with (
            client_of(SigningMaster(OTHER_FEATURE)) as fooled,
            pytest.raises(NoServerReachable, match="no signed line for X"),
        ):
            fooled.return_borrowed("X", timeout=0)
        assert len(client.return_borrowed("X")) == 1


def with_results(reply: bytes, result: str) -> bytes:
    """Return the reply to a renewal with this result for each id."""
    return reply.replace(b'{"ttl_s":180}', result.encode())


def renew_twice(lease: Lease, master: SigningMaster) -> None:
    """Have all leases renewed; the second request shows that the first answer was processed."""

    def renewals() -> int:
        return [target for _, _, target in master.master.request_log].count("/v1/renewals")

    asked = renewals()
    lease._session.leases.make_all_due(0)
    wait_until(lambda: renewals() > asked + 1, "two renewals are sent")


def test_a_place_in_the_queue_of_another_feature_is_none() -> None:
    """K5: nor is a refusal, except that the server has no such feature."""
    master = SigningMaster(OTHER_FEATURE)
    master.master.respond = lambda _: build_response(
        b"202 Accepted", f'{{{ABOUT},"position":1,"of":1,"poll_s":9}}'
    )
    assert refusal(master) == "its license has no signed line for X"
    master.master.respond = lambda _: build_response(
        b"409 Conflict", f"{{{ABOUT},{problem('seats-taken', 409)}}}"
    )
    assert refusal(master) == "its license has no signed line for X"


def lacks_feature(master: SigningMaster) -> SigningMaster:
    """Have a master licensed for another feature deny X."""
    master.text = OTHER_FEATURE
    master.master.respond = lambda _: build_response(
        b"404 Not Found", f"{{{ABOUT},{problem('feature-unknown', 404)}}}"
    )
    return master


def test_a_foreign_server_does_not_end_the_search_for_the_master() -> None:
    """K3: it is licensed by the same publisher, and says that there is no such feature."""
    with (
        faulty_servers.StubServer(lacks_feature(SigningMaster())) as foreign,
        faulty_servers.StubServer(SigningMaster()) as real,
        Client(
            f"{foreign.port}@127.0.0.1,{real.port}@127.0.0.1,1@127.0.0.1",
            publisher_keys=[PUBLISHER.public.hex()],
        ) as client,
        client.checkout("X", timeout=5) as lease,
    ):
        assert lease.valid


def test_a_feature_that_no_server_is_licensed_for_is_denied_without_delay() -> None:
    """K3: once all of them have proved it; the time limit would be an hour."""
    with FakeTriad(
        features={"Y": 1}, signed=True, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        keys = triad.publisher_keys
        with (
            Client(triad.servername, publisher_keys=keys) as client,
            pytest.raises(NoServerReachable, match="no signed line for X") as caught,
        ):
            client.checkout("X", timeout=3600)
    error = caught.value
    assert len({probe.endpoint for probe in error.probes}) == 3
    assert isinstance(error, CheckoutDenied)
    assert error.code == -5
    assert error.retryable is False
    assert get_exit_code(error) == 7


@pytest.mark.long
def test_two_of_three_servers_prove_that_a_feature_was_not_bought():
    with (
        FakeTriad(
            features={"Y": 1}, signed=True, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S
        ) as triad,
        Client(triad.servername, publisher_keys=triad.publisher_keys) as client,
    ):
        triad.tertiary.kill()
        with pytest.raises(CheckoutDenied):
            client.checkout("X", timeout=3600)
        triad.secondary.kill()
        with pytest.raises(NoServerReachable) as caught:
            client.checkout("X", timeout=0)
    assert caught.value.retryable


@pytest.mark.parametrize("ask", [Client.status, Client.usage])
def test_reports_of_a_foreign_server_do_not_hide_the_master(
    ask: Callable[[Client], object],
) -> None:
    """K3: before the first seat it can claim a term that the real master never reaches."""
    master = SigningMaster(OTHER_FEATURE)
    honest = master.master.respond
    master.master.respond = lambda request: honest(request).replace(b'"term":1', b'"term":9')
    with client_of(master) as client:
        with suppress(PalError):
            ask(client)
        assert master.master.request_log
        master.text, master.master.respond = license_text(), honest
        with client.checkout("X", timeout=0) as lease:
            assert lease.valid


@pytest.mark.parametrize("keys", ["ab" * 32, ["xy" * 32], [b"ab"], ["ab"]])
def test_a_wrong_publisher_key_is_refused_at_once(keys: object) -> None:
    """K1."""
    with pytest.raises(ConfigError, match="publisher_keys"):
        Client("1@lic1", publisher_keys=keys)  # type: ignore[arg-type]


SOLD = (
    'PACKAGE P palisade 1.0 COMPONENTS="X:1.0:2"\n'
    'FEATURE P palisade 1.0 31-dec-2999 2 OVERDRAFT=1 VENDOR_STRING="trial"\n'
)


def package_license():
    """Return a license with six seats of X, from a package with overdraft."""
    return sign_license(license_text().partition("FEATURE")[0] + SOLD, PUBLISHER)


def test_components_and_overdraft_count_as_far_as_they_are_signed():
    """K5. This server names no terms, so they come from the license."""
    text = package_license().replace(" OVERDRAFT", " overdraft=9 vendor_string=pro OVERDRAFT")
    with client_of(SigningMaster(text)) as client:
        with client.checkout("X", count=6) as lease:
            assert str(lease.license_expires) == "2999-12-31"
            assert lease.vendor_string == "trial"
        with pytest.raises(NoServerReachable, match="only 6 seats"):
            client.checkout("X", count=7, timeout=0)


def test_a_changed_package_licenses_no_component():
    """K5: although its enabling line is intact."""
    text = package_license().replace("X:1.0:2", "X:1.0:9")
    assert refusal(SigningMaster(text)) == "its license has no signed line for X"


@pytest.mark.parametrize("terms", [b'"vendor_string":"pro"', b'"license_expires":"permanent"'])
def test_a_server_cannot_improve_on_the_terms_of_its_license(terms):
    """K5: the customer has the key of the server."""
    master = SigningMaster(package_license())
    answer = master.master.respond
    master.master.respond = lambda request: answer(request).replace(b'"seq"', terms + b',"seq"')
    assert "that the publisher has not signed" in refusal(master)


def test_one_key_in_place_of_a_list_is_named_as_the_mistake():
    with pytest.raises(ConfigError, match="must be a list"):
        checkout("F", servers="1@127.0.0.1", publisher_keys="ab" * 32)
