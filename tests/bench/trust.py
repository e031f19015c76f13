"""The cost of TLS and of signed answers, on a warm connection."""

from __future__ import annotations

import json
import ssl
import statistics
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from fakeserver.http.guard import new_signer
from palclient.core.flow import Answered, HttpRequest
from palclient.licenses.file.signing import new_key
from palclient.licenses.file.templates import sign_license
from palclient.transport.signed import new_verifier
from palserver.wire.codec import write_reply
from tests.bench.pairs import Row, in_turn, null_node

CALLS = 100  # of each kind per pair
URL = "/v1/checkouts/00000000-0000-4000-8000-000000000001"
BODY = {"feature": "X", "version": "0", "count": 1, "nonce": "0" * 32}


def encrypted(rounds: int) -> list[Row]:
    """Measure checkout and return by TLS, against the same without, and against httpx by TLS."""
    import httpx
    import trustme

    from palclient import Client

    authority = trustme.CA()
    context = ssl.create_default_context()
    authority.configure_trust(context)
    with tempfile.TemporaryDirectory() as folder:
        certificate = Path(folder) / "server.pem"
        issued = authority.issue_cert("127.0.0.1")
        issued.private_key_and_cert_chain_pem.write_to_path(str(certificate))
        with (
            null_node() as plain_port,
            null_node(str(certificate)) as port,
            Client(f"{plain_port}@127.0.0.1", tls=False) as plain,
            Client(f"{port}@127.0.0.1", tls=context) as client,
            httpx.Client(verify=context, base_url=f"https://127.0.0.1:{port}") as other,
        ):

            def by_httpx() -> None:
                other.put(URL, json=BODY).json()
                other.delete(URL).json()

            ours = partial(_call_s, lambda: client.checkout("X").checkin())
            without = partial(_call_s, lambda: plain.checkout("X").checkin())
            theirs = partial(_call_s, by_httpx)
            for warm_up in (ours, without, theirs):
                warm_up()
            what = "warm checkout and return by TLS"
            return [
                in_turn(rounds, ours, without, what=f"{what} : without TLS", goal="1.25"),
                in_turn(rounds, ours, theirs, what=f"{what} : httpx.Client", goal="0.8"),
            ]


def _call_s(call: Callable[[], None]) -> float:
    began = time.perf_counter()
    for _ in range(CALLS):
        call()
    return (time.perf_counter() - began) / CALLS


def verified(rounds: int) -> list[Row]:
    """Measure the check of a signed grant whose license is known, as in each warm checkout."""
    publisher, server = new_key(), new_key()
    text = sign_license(
        f"SERVER lic1 001122334455 27000 KEY={server.public.hex()}\nVENDOR palisade\n"
        "FEATURE X palisade 1.0 permanent 5\n",
        publisher,
    )
    signer = new_signer(server.private.private_bytes_raw().hex(), text)
    verifier, nonce = new_verifier([publisher.public]), "0" * 32
    asked = HttpRequest(method="PUT", target="/v1/checkouts/x", body=json.dumps(BODY).encode())

    def answer() -> Answered:
        headers = [(name.lower().encode(), each.encode()) for name, each in verifier.headers(nonce)]
        reply = signer.sign(
            (asked.method, asked.target, asked.body),
            headers,
            write_reply(201, {**BODY, "seq": 1, "ttl_s": 180}),
        )
        return Answered(
            call_id=1,
            now=0.0,
            sent_at=0.0,
            status=201,
            content_type="application/json",
            body=reply.body,
            signature=dict(reply.headers)[b"palclient-signature"].decode(),
        )

    def check(signed: Answered) -> None:
        checked = verifier.checked(signed, nonce, asked)
        if checked is not signed:
            raise RuntimeError(checked)

    check(answer())  # with the license
    call = partial(check, answer())
    taken_s = statistics.median(_processor_s(call) for _ in range(rounds))
    return [Row(what="verification of a signed grant, CPU", ours_s=taken_s, goal="0.25 ms")]


def _processor_s(call: Callable[[], None]) -> float:
    began = time.process_time()
    for _ in range(CALLS):
        call()
    return (time.process_time() - began) / CALLS
