"""One wrong, swapped or doubled name in SERVERNAME is named by each part that can notice it."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator

import pytest

from fakeserver import FakeTriad
from palclient import CheckoutTimeout, Client, cli
from tests.support.processes.children import SLOW_HEARTBEAT_S, WAIT_TIMEOUT_S

pytestmark = pytest.mark.real


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """A healthy triad."""
    with FakeTriad(features={"X": 5}, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


def filled(text: str, triad: FakeTriad) -> str:
    """Return a text with the endpoints of the triad.

    ``alias`` is another name of the primary, ``typo`` one of the tertiary that nobody knows.
    """
    p, s, t = (node.endpoint for node in triad.nodes)
    alias, typo = p.replace("127.0.0.1", "localhost"), t.replace("127.0.0.1", "lci3.invalid")
    return text.format(p=p, s=s, t=t, alias=alias, typo=typo)


@pytest.mark.parametrize(
    "servername, exit_code, findings",
    [
        (
            "{s},{p},{t}",
            0,
            {
                "{s} is the secondary, but SERVERNAME lists it first": "wrong-place",
                "{p} is the primary, but SERVERNAME lists it second": "wrong-place",
            },
        ),
        (
            "{p},{s},{alias}",
            0,
            {"{p} and {alias} are the same server; the triad's third server is {t}": "same-server"},
        ),
        (
            "{p},{s},9@127.0.0.1",
            0,
            {
                "the triad's third server is {t}, but SERVERNAME lists 9@127.0.0.1, which does not"
                " answer": "other-name"
            },
        ),
        (
            "{p},{s},{typo}",
            0,
            {
                "the triad's third server is {t}, but SERVERNAME lists {typo}, which does not"
                " answer": "other-name"
            },
        ),
        (
            "9@127.0.0.1,{s},{t}",
            6,
            {
                "the triad's first server is {p}, but SERVERNAME lists 9@127.0.0.1, which does not"
                " answer": "other-name"
            },
        ),
    ],
    ids=["swapped", "doubled", "typo last", "unknown name", "typo first"],
)
def test_status_says_which_entry_is_wrong(
    servername: str,
    exit_code: int,
    findings: dict[str, str],
    triad: FakeTriad,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """0 where seats can be had."""
    command = ["status", "--servers", filled(servername, triad)]
    messages = [filled(message, triad) for message in findings]
    assert cli.main(command) == exit_code
    printed = capsys.readouterr()
    assert printed.err == "".join(f"warning: {message}\n" for message in messages)
    assert "No server is serving" not in printed.out
    assert cli.main([*command, "--json"]) == exit_code
    told = json.loads(capsys.readouterr().out)["findings"]
    assert [(one["message"], one["code"]) for one in told] == list(
        zip(messages, findings.values(), strict=True)
    )


def test_the_error_of_a_checkout_names_the_wrong_entry(triad: FakeTriad) -> None:
    """The servers that answer know the right names."""
    p, s, t = (node.endpoint for node in triad.nodes)
    with (
        Client(f"9@127.0.0.1,{s},{t}") as client,
        pytest.raises(CheckoutTimeout) as caught,
    ):
        client.checkout("X", timeout=1)
    assert caught.value.advice.startswith(
        "Check SERVERNAME (palclient config):\n"
        f"  the triad's first server is {p}, but SERVERNAME lists 9@127.0.0.1,"
        " which does not answer\n"
        f"The servers report their names as {triad.servername}.\nIf SERVERNAME is correct: "
    )


def test_the_log_names_a_wrong_entry_once(
    triad: FakeTriad, caplog: pytest.LogCaptureFixture
) -> None:
    """However often the servers are asked."""
    p, s, t = (node.endpoint for node in triad.nodes)
    with caplog.at_level(logging.WARNING, "palclient"), Client(f"{s},{p},{t}") as client:
        for _ in range(3):
            client.status()
            client.checkout("X").checkin()
    assert sorted(caplog.messages) == sorted(
        [
            f"SERVERNAME: {s} is the secondary, but SERVERNAME lists it first",
            f"SERVERNAME: {p} is the primary, but SERVERNAME lists it second",
        ]
    )


def test_the_log_names_an_entry_that_does_not_answer_once(
    triad: FakeTriad, caplog: pytest.LogCaptureFixture
) -> None:
    """After a status, and after a checkout that failed: its server has another name."""
    with caplog.at_level(logging.WARNING, "palclient"):
        with Client(filled("{p},{s},{typo}", triad)) as client:
            for _ in range(2):
                client.status()
        with Client(filled("9@127.0.0.1,{s},{t}", triad)) as client:
            for _ in range(2):
                with pytest.raises(CheckoutTimeout):
                    client.checkout("X", timeout=0.6)
    assert caplog.messages == [
        filled(f"SERVERNAME: the triad's {wrong}, which does not answer", triad)
        for wrong in (
            "third server is {t}, but SERVERNAME lists {typo}",
            "first server is {p}, but SERVERNAME lists 9@127.0.0.1",
        )
    ]


def test_two_names_of_the_master_are_no_dispute(triad: FakeTriad) -> None:
    """A client that has heard of the master by both names takes seats."""
    with Client(filled("{p},{s},{alias}", triad)) as client:
        assert client.status().master is not None
        client.checkout("X", timeout=0).checkin()
