"""The client accepts only responses that a licensed server has signed (rules K1 to K6)."""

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
    FeatureNotLicensed,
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

PUBLISHER_KEY = new_key()
SERVER_KEY = new_key()


def make_license(
    *,
    publisher: SigningKey = PUBLISHER_KEY,
    server: SigningKey = SERVER_KEY,
    feature: str = "X permanent 5",
    second_feature: str = "",
) -> str:
    """Return a signed license for one server. Each feature is given as "NAME EXPIRY SEATS"."""
    lines = [
        "FEATURE {} palisade 1.0 {} {}\n".format(*spec.split())
        for spec in (feature, second_feature)
        if spec
    ]
    return sign_license(
        f"SERVER lic1 001122334455 27000 KEY={server.public.hex()}\nVENDOR palisade\n"
        + "".join(lines),
        publisher,
    )


def make_increment_line(publisher: SigningKey) -> str:
    """Return a signed line that adds a seat of X."""
    header = make_license().partition("FEATURE")[0]
    text = sign_license(f"{header}INCREMENT X palisade 1.0 permanent 1\n", publisher)
    return text.removeprefix(header)


def problem_fields(name: str, status: int) -> str:
    """Return the JSON fields of an error response, without the enclosing braces."""
    return f'"type":"urn:palclient:problem:{name}","title":"{name}","status":{status},"code":-41'


class SigningStubMaster:
    """A stub server behavior that grants every request and signs its responses.

    By default, its license has five seats of X. Tests can replace ``stub.respond`` to change a
    response before it is signed, or ``tamper`` to change it afterwards.
    """

    def __init__(self, text: str | None = None, key: SigningKey = SERVER_KEY) -> None:
        self.stub = StubMaster()
        self.license_text = make_license() if text is None else text
        self.key = key
        self.licenses_sent = 0
        self.tamper: Callable[[bytes], bytes] = lambda response: response
        self.last_nonce = "0"
        self.signs_previous_nonce = False

    def __call__(self, connection: faulty_servers.StubConnection) -> None:
        """Log each request, and send its signed response after passing it through ``tamper``."""
        while request := connection.read_request():
            target = request.split(b" ", 2)[1].decode()
            self.stub.request_log.append(
                (connection.number, request.split(b" ")[0].decode(), target)
            )
            connection.send(self.tamper(self.sign_response(request, self.stub.respond(request))))

    def sign_response(self, request: bytes, response: bytes) -> bytes:
        """Add a signature header that covers the request, its nonce, the license and the response.

        The license is added to the body unless the request shows that the client has it.
        """
        head, _, body = response.partition(b"\r\n\r\n")
        digest = sha256(self.license_text.encode("utf-8", "replace")).hexdigest()
        if digest.encode() not in request:
            self.licenses_sent += 1
            body = json.dumps({**json.loads(body), "license": self.license_text}).encode()
        nonce = re.search(rb"\r\nNonce: (\w+)\r\n", request)
        assert nonce
        previous_nonce = self.last_nonce
        self.last_nonce = nonce[1].decode()
        status = head.split(b" ")[1].decode()
        signed_nonce = previous_nonce if self.signs_previous_nonce else self.last_nonce
        # The nonce, method, target and body.
        request_parts = (
            signed_nonce.encode(),
            *request.split(b" ")[:2],
            request.partition(b"\r\n\r\n")[2],
        )
        request_digest = sha256(b"\n".join(request_parts)).hexdigest()
        message = (
            f"palclient answer 1\nrequest {request_digest}\n{status}\n{digest}\n".encode() + body
        )
        signature = f"{digest}.{self.key.public.hex()}.{self.key.private.sign(message).hex()}"
        head = re.sub(rb"(?i)content-length: \d+", b"Content-Length: %d" % len(body), head)
        return b"%b\r\nPalclient-Signature: %b\r\n\r\n%b" % (head, signature.encode(), body)


@contextmanager
def verifying_client(master: SigningStubMaster, *keys: SigningKey) -> Iterator[Client]:
    """Run the master; yield a client that trusts these publisher keys (default: PUBLISHER_KEY)."""
    with (
        faulty_servers.StubServer(master) as server,
        Client(
            f"{server.port}@127.0.0.1",
            publisher_keys=[key.public.hex() for key in keys or [PUBLISHER_KEY]],
        ) as client,
    ):
        yield client
        # An untrusted server cannot confirm a check-in, so do not wait for one.
        client.close(timeout=0)


def checkout_rejection_reason(master: SigningStubMaster, *keys: SigningKey) -> str:
    """Check out X, assert that the client rejects the master's response, and return the reason."""
    with verifying_client(master, *keys) as client, pytest.raises(NoServerReachable) as caught:
        client.checkout("X", timeout=0)
    is_unlicensed = isinstance(caught.value, FeatureNotLicensed)  # This must not suggest tampering.
    assert ("No license server presented" in str(caught.value)) != is_unlicensed
    return caught.value.probes[0].detail


def test_license_is_sent_only_once_across_signed_responses() -> None:
    master = SigningStubMaster()
    with verifying_client(master) as client:
        with client.checkout("X") as lease:
            lease._session.leases.make_all_due(0)  # force a renewal
            wait_until(lambda: client.counters.renewals > 0, "the lease is renewed")
        client.checkout("X", count=5).checkin()
    assert master.licenses_sent == 1


@pytest.mark.long(each_python=True)
def test_async_client_verifies_signatures() -> None:
    async def check_out(servername: str, key: str, timeout_s: float = 30) -> bool:
        async with (
            AsyncClient(servername, publisher_keys=[key]) as client,
            client.checkout("X", timeout=timeout_s) as lease,
        ):
            return lease.valid

    with faulty_servers.StubServer(SigningStubMaster()) as server:
        servername = f"{server.port}@127.0.0.1"
        assert asyncio.run(check_out(servername, PUBLISHER_KEY.public.hex()))
        # This key did not sign the server's license.
        with pytest.raises(NoServerReachable):
            asyncio.run(check_out(servername, SERVER_KEY.public.hex(), timeout_s=0))


def test_license_signed_by_any_trusted_key_is_accepted() -> None:
    """This lets publishers rotate their keys."""
    with verifying_client(SigningStubMaster(), new_key(), PUBLISHER_KEY) as client:
        client.checkout("X").checkin()


@pytest.mark.parametrize(
    "master, expected_text",
    [
        (SigningStubMaster(make_license(publisher=new_key())), "not signed by the publisher"),
        (SigningStubMaster("a\0b\0\0"), "not signed by the publisher"),
        (SigningStubMaster("\ud800"), "not signed by the publisher"),
        (
            SigningStubMaster(make_license() + make_increment_line(new_key())),
            "line for X that the publisher has not",
        ),
        (SigningStubMaster(key=new_key()), "its key is not in the license"),
        (SigningStubMaster(make_license(feature="Y permanent 5")), "no signed line for X"),
        (SigningStubMaster(make_license(feature="X 1-jan-2020 5")), "license for X has expired"),
        (
            SigningStubMaster(make_license(feature="X permanent 5").replace("5 \\", "9 \\")),
            "not signed",
        ),
    ],
)
def test_grant_is_rejected_if_license_or_server_key_is_invalid(
    master: SigningStubMaster, expected_text: str
) -> None:
    assert expected_text in checkout_rejection_reason(master)


@pytest.mark.parametrize(
    "master, advice",
    [
        (SigningStubMaster(make_license(feature="X 1-jan-2020 5")), "this computer's date"),
        (SigningStubMaster(key=new_key()), "the name of the server"),
    ],
)
def test_user_message_says_what_to_check(master: SigningStubMaster, advice: str) -> None:
    with verifying_client(master) as client, pytest.raises(NoServerReachable) as caught:
        client.checkout("X", timeout=0)
    assert caught.value.user_message.endswith(f"Check {advice}, or ask your administrator.")


def test_grant_of_more_seats_than_licensed_is_rejected() -> None:
    """The stub master grants any count, although its license has five seats."""
    with (
        verifying_client(SigningStubMaster()) as client,
        pytest.raises(NoServerReachable, match="only 5 seats of X"),
    ):
        client.checkout("X", count=6, timeout=0)


def test_duplicated_increment_line_adds_no_seats() -> None:
    license_file = read_license_file(
        (make_license() + make_increment_line(PUBLISHER_KEY) * 2).encode()
    )
    # The FEATURE line has five seats, and the INCREMENT line has one.
    assert [line.count for line in license_file.features] == [5, 1]
    assert "same signature as line 5" in license_file.errors[0].message


def test_json_escape_in_field_name_does_not_bypass_seat_limit() -> None:
    """The field "seq" identifies a grant, which must be verified however the name is encoded."""
    master = SigningStubMaster()
    respond_normally = master.stub.respond
    with verifying_client(master) as client:
        # Get the first response out of the way: adding the license re-encodes its JSON.
        client.checkout("X").checkin()
        master.stub.respond = lambda request: respond_normally(request).replace(
            b'"seq"', b'"\\u0073eq"'
        )
        with pytest.raises(NoServerReachable, match="only 5 seats of X"):
            client.checkout("X", count=6, timeout=0)


def test_unsigned_response_is_rejected() -> None:
    master = SigningStubMaster()
    master.tamper = lambda response: re.sub(rb"Palclient-Signature: \S+\r\n", b"", response)
    assert checkout_rejection_reason(master) == "its answer is not signed"


def test_response_modified_after_signing_is_rejected() -> None:
    master = SigningStubMaster()
    master.tamper = lambda response: response.replace(b'"ttl_s":180', b'"ttl_s":999').replace(
        b'"ttl_s": 180', b'"ttl_s": 999'
    )
    assert "does not match this answer" in checkout_rejection_reason(master)


def test_response_signed_for_previous_request_is_rejected() -> None:
    master = SigningStubMaster()
    master.signs_previous_nonce = True
    assert "does not match this answer and request" in checkout_rejection_reason(master)


@pytest.mark.long(each_python=True)
def test_unsigned_renewal_neither_extends_nor_ends_lease() -> None:
    master = SigningStubMaster()
    with verifying_client(master) as client, client.checkout("X") as lease:
        original_expiry = lease._record.valid_until

        master.tamper = lambda response: re.sub(rb"Palclient-Signature: \S+\r\n", b"", response)
        force_two_renewal_attempts(lease, master)

        assert lease._record.valid_until == original_expiry
        assert lease.valid
        master.tamper = lambda response: response


def test_signed_grant_with_invalid_count_is_rejected() -> None:
    master = SigningStubMaster()
    respond_normally = master.stub.respond
    master.stub.respond = lambda request: respond_normally(request).replace(
        b'"count": 1', b'"count": "all"'
    )
    assert checkout_rejection_reason(master) == "its grant has no count of seats"


NODE_IDENTITY = '"node":"n","role":"primary","cluster":"c","term":1'
LICENSE_WITHOUT_X = make_license(feature="Y permanent 5")


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize(
    "renewal_result",
    ['{"ttl_s":900}', '{"ttl_s":0}', f"{{{problem_fields('lease-unknown', 404)}}}"],
)
def test_server_unlicensed_for_feature_cannot_extend_or_end_lease(renewal_result: str) -> None:
    """Renewal results are ignored while the server's signed license does not cover the feature.

    ``renewal_result`` would extend the lease, expire it, or report it as unknown.
    """
    master = SigningStubMaster()
    with verifying_client(master) as client, client.checkout("X") as lease:
        original_expiry = lease._record.valid_until
        respond_normally = master.stub.respond
        original_license = master.license_text

        master.license_text = LICENSE_WITHOUT_X
        master.stub.respond = lambda request: replace_renewal_results(
            respond_normally(request), renewal_result
        )
        force_two_renewal_attempts(lease, master)

        assert lease._record.valid_until == original_expiry
        assert lease.valid is True

        master.license_text = original_license
        master.stub.respond = respond_normally
        wait_until(lambda: client.counters.renewals > 0, "the licensed server renews the lease")


@pytest.mark.long(each_python=True)
def test_batch_renewal_extends_only_licensed_features() -> None:
    """X is removed from the server's license, while Y stays."""
    master = SigningStubMaster(make_license(second_feature="Y permanent 5"))
    with (
        verifying_client(master) as client,
        client.checkout("X") as lease_x,
        client.checkout("Y") as lease_y,
    ):
        expiry_x = lease_x._record.valid_until

        master.license_text = LICENSE_WITHOUT_X
        expiry_y = lease_y._record.valid_until
        lease_y._session.leases.make_all_due(0)  # force a renewal
        wait_until(
            lambda: lease_y._record.valid_until > expiry_y, "the licensed feature is renewed"
        )
        force_two_renewal_attempts(lease_x, master)
        assert lease_x._record.valid_until == expiry_x
        assert lease_x.valid is True


@pytest.mark.long(each_python=True)
def test_server_unlicensed_for_feature_cannot_change_client_state() -> None:
    """Once a server's signed license no longer has X, the client must not act on its responses."""
    master = SigningStubMaster()
    with verifying_client(master) as client:
        lease = client.checkout("X")
        original_license = master.license_text
        assert client.status().nodes[0].state == "master"

        master.license_text = LICENSE_WITHOUT_X
        respond_normally = master.stub.respond
        original_term = lease.term
        # Its status is shown, but the client does not adopt its election term.
        master.stub.respond = lambda request: respond_normally(request).replace(
            b'"term":1', b'"term":9'
        )
        assert client.status().nodes[0].term == 9
        assert lease.term == original_term

        # Its denial is not trusted.
        master.stub.respond = lambda _: build_response(
            b"404 Not Found", f"{{{NODE_IDENTITY},{problem_fields('feature-unknown', 404)}}}"
        )
        with pytest.raises(NoServerReachable, match="not licensed this feature to"):
            client.checkout("X", timeout=0)

        # Neither is its confirmation of a check-in.
        master.stub.respond = respond_normally
        lease.checkin()
        assert lease.id in lease._session.leases.pending_checkins
        master.license_text = original_license


def test_server_unlicensed_for_feature_cannot_confirm_borrow_return(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the client would delete its borrowed seat, which the real server holds for days."""
    for name in ("HOME", "XDG_STATE_HOME", "WIN_PD_OVERRIDE_LOCAL_APPDATA"):
        monkeypatch.setenv(name, str(tmp_path))
    with (
        FakeTriad(features={"X": 1}, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S) as triad,
        Client(triad.servername) as client,
    ):
        client.borrow("X", for_s=3600)

        with (
            verifying_client(SigningStubMaster(LICENSE_WITHOUT_X)) as misdirected_client,
            pytest.raises(NoServerReachable, match="no signed line for X"),
        ):
            misdirected_client.return_borrowed("X", timeout=0)
        assert len(client.return_borrowed("X")) == 1


def replace_renewal_results(response: bytes, result: str) -> bytes:
    """Replace each lease's result in the stub master's renewal response."""
    return response.replace(b'{"ttl_s":180}', result.encode())


def force_two_renewal_attempts(lease: Lease, master: SigningStubMaster) -> None:
    """Trigger a renewal and wait for its retry, which shows that the first response was handled."""

    def count_renewals() -> int:
        return [target for _, _, target in master.stub.request_log].count("/v1/renewals")

    renewals_before = count_renewals()
    lease._session.leases.make_all_due(0)  # force a renewal
    wait_until(lambda: count_renewals() > renewals_before + 1, "two renewals are sent")


def test_queue_position_and_denial_from_unlicensed_server_are_rejected() -> None:
    master = SigningStubMaster(LICENSE_WITHOUT_X)
    master.stub.respond = lambda _: build_response(
        b"202 Accepted", f'{{{NODE_IDENTITY},"position":1,"of":1,"poll_s":9}}'
    )
    assert checkout_rejection_reason(master) == "its license has no signed line for X"
    master.stub.respond = lambda _: build_response(
        b"409 Conflict", f"{{{NODE_IDENTITY},{problem_fields('seats-taken', 409)}}}"
    )
    assert checkout_rejection_reason(master) == "its license has no signed line for X"


def remove_feature_x(master: SigningStubMaster) -> SigningStubMaster:
    """Give the master a license without X, and make it respond with ``feature-unknown``."""
    master.license_text = LICENSE_WITHOUT_X
    master.stub.respond = lambda _: build_response(
        b"404 Not Found", f"{{{NODE_IDENTITY},{problem_fields('feature-unknown', 404)}}}"
    )
    return master


def test_checkout_tries_next_server_after_one_unlicensed_for_feature() -> None:
    with (
        faulty_servers.StubServer(remove_feature_x(SigningStubMaster())) as unlicensed_server,
        faulty_servers.StubServer(SigningStubMaster()) as licensed_server,
        Client(
            f"{unlicensed_server.port}@127.0.0.1,{licensed_server.port}@127.0.0.1,1@127.0.0.1",
            publisher_keys=[PUBLISHER_KEY.public.hex()],
        ) as client,
        client.checkout("X", timeout=5) as lease,
    ):
        assert lease.valid


def test_feature_missing_from_all_licenses_is_denied_immediately() -> None:
    with FakeTriad(
        features={"Y": 1}, signed=True, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        keys = triad.publisher_keys
        with (
            Client(triad.servername, publisher_keys=keys) as client,
            pytest.raises(NoServerReachable, match="not licensed this feature to") as caught,
        ):
            client.checkout("X", timeout=3600)

    error = caught.value
    assert len({probe.endpoint for probe in error.probes}) == 3
    assert isinstance(error, CheckoutDenied)
    assert error.code == -5  # FLEXnet: no such feature
    assert error.retryable is False
    assert get_exit_code(error) == 7  # denied


@pytest.mark.long
def test_denial_of_unlicensed_feature_needs_two_of_three_servers():
    """The license has no feature X. That is a final denial only if a majority of servers agree.

    A single server might have an outdated license, so its response causes a retryable error.
    """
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


@pytest.mark.parametrize("fetch_report", [Client.status, Client.usage])
def test_high_term_from_unlicensed_server_does_not_block_later_checkout(
    fetch_report: Callable[[Client], object],
) -> None:
    """If the client adopted term 9, it would reject the real master's term 1 as outdated."""
    master = SigningStubMaster(LICENSE_WITHOUT_X)
    respond_normally = master.stub.respond
    master.stub.respond = lambda request: respond_normally(request).replace(
        b'"term":1', b'"term":9'
    )
    with verifying_client(master) as client:
        with suppress(PalError):
            fetch_report(client)
        assert master.stub.request_log

        master.license_text = make_license()
        master.stub.respond = respond_normally
        with client.checkout("X", timeout=0) as lease:
            assert lease.valid


@pytest.mark.parametrize("keys", ["ab" * 32, ["xy" * 32], [b"ab"], ["ab"]])
def test_malformed_publisher_keys_raise_config_error(keys: object) -> None:
    with pytest.raises(ConfigError, match="publisher_keys"):
        Client("1@lic1", publisher_keys=keys)  # type: ignore[arg-type]


PACKAGE_LINES = (
    'PACKAGE P palisade 1.0 COMPONENTS="X:1.0:2"\n'
    'FEATURE P palisade 1.0 31-dec-2999 2 OVERDRAFT=1 VENDOR_STRING="trial"\n'
)


def make_package_license():
    """Return a license with six seats of X, from a package with overdraft."""
    return sign_license(make_license().partition("FEATURE")[0] + PACKAGE_LINES, PUBLISHER_KEY)


def test_only_signed_package_terms_apply():
    """The lowercase attributes are added after signing, and must be ignored.

    The signed terms allow three packages (2 + 1 overdraft) of two X each, with vendor string
    "trial".
    """
    text = make_package_license().replace(" OVERDRAFT", " overdraft=9 vendor_string=pro OVERDRAFT")
    with verifying_client(SigningStubMaster(text)) as client:
        with client.checkout("X", count=6) as lease:
            assert str(lease.license_expires) == "2999-12-31"
            assert lease.vendor_string == "trial"
        with pytest.raises(NoServerReachable, match="only 6 seats"):
            client.checkout("X", count=7, timeout=0)


def test_tampered_package_line_invalidates_its_components():
    # Raise the seats of X per package from 2 to 9. The FEATURE line stays intact.
    text = make_package_license().replace("X:1.0:2", "X:1.0:9")
    assert (
        checkout_rejection_reason(SigningStubMaster(text)) == "its license has no signed line for X"
    )


@pytest.mark.parametrize(
    "forged_field", [b'"vendor_string":"pro"', b'"license_expires":"permanent"']
)
def test_grant_with_better_terms_than_license_is_rejected(forged_field):
    """The customer has the server's key, and could sign any expiry or vendor string."""
    master = SigningStubMaster(make_package_license())
    respond_normally = master.stub.respond
    master.stub.respond = lambda request: respond_normally(request).replace(
        b'"seq"', forged_field + b',"seq"'
    )
    assert "that the publisher has not signed" in checkout_rejection_reason(master)


@pytest.mark.long(each_python=True)
def test_single_publisher_key_instead_of_list_raises_config_error():
    with pytest.raises(ConfigError, match="must be a list"):
        checkout("F", servers="1@127.0.0.1", publisher_keys="ab" * 32)
