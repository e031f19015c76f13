"""How ``status``, errors and the log report wrong, swapped or duplicate SERVERNAME entries."""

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


def fill_endpoints(text: str, triad: FakeTriad) -> str:
    """Replace placeholders such as ``{primary}`` with the triad's endpoints.

    ``{alias}`` is another name for the primary, and ``{typo}`` a misspelling of the tertiary.
    """
    primary, secondary, tertiary = (node.endpoint for node in triad.nodes)
    alias = primary.replace("127.0.0.1", "localhost")
    typo = tertiary.replace("127.0.0.1", "lci3.invalid")
    return text.format(
        primary=primary, secondary=secondary, tertiary=tertiary, alias=alias, typo=typo
    )


@pytest.mark.parametrize(
    "servername, exit_code, findings",
    [
        (
            "{secondary},{primary},{tertiary}",
            0,
            {
                "{secondary} is the secondary, but SERVERNAME lists it first": "wrong-place",
                "{primary} is the primary, but SERVERNAME lists it second": "wrong-place",
            },
        ),
        (
            "{primary},{secondary},{alias}",
            0,
            {
                "{primary} and {alias} are the same server;"
                " the triad's third server is {tertiary}": "same-server"
            },
        ),
        (
            "{primary},{secondary},9@127.0.0.1",
            0,
            {
                "the triad's third server is {tertiary}, but SERVERNAME lists 9@127.0.0.1,"
                " which does not answer": "other-name"
            },
        ),
        (
            "{primary},{secondary},{typo}",
            0,
            {
                "the triad's third server is {tertiary}, but SERVERNAME lists {typo},"
                " which does not answer": "other-name"
            },
        ),
        (
            "9@127.0.0.1,{secondary},{tertiary}",
            6,
            {
                "the triad's first server is {primary}, but SERVERNAME lists 9@127.0.0.1,"
                " which does not answer": "other-name"
            },
        ),
    ],
    ids=["swapped", "doubled", "typo last", "unknown name", "typo first"],
)
def test_status_warns_of_wrong_servername_entry(
    servername: str,
    exit_code: int,
    findings: dict[str, str],
    triad: FakeTriad,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """``findings`` maps each expected warning to its code in the JSON output."""
    command = ["status", "--servers", fill_endpoints(servername, triad)]
    messages = [fill_endpoints(message, triad) for message in findings]
    assert cli.main(command) == exit_code

    captured = capsys.readouterr()
    assert captured.err == "".join(f"warning: {message}\n" for message in messages)
    assert "No server is serving" not in captured.out
    assert cli.main([*command, "--json"]) == exit_code

    json_findings = json.loads(capsys.readouterr().out)["findings"]
    assert [(finding["message"], finding["code"]) for finding in json_findings] == list(
        zip(messages, findings.values(), strict=True)
    )


@pytest.mark.long(each_python=True)
def test_checkout_error_names_wrong_servername_entry(triad: FakeTriad) -> None:
    """The primary's port is wrong, and the two standbys report the correct one."""
    primary, secondary, tertiary = (node.endpoint for node in triad.nodes)
    with (
        Client(f"9@127.0.0.1,{secondary},{tertiary}") as client,
        pytest.raises(CheckoutTimeout) as exc_info,
    ):
        client.checkout("X", timeout=2)
    heading, _, advice = exc_info.value.advice.partition("\n")
    assert heading.startswith("Check SERVERNAME (`palclient config --servers 9@127.0.0.1,")
    assert advice.startswith(
        f"  the triad's first server is {primary}, but SERVERNAME lists 9@127.0.0.1,"
        " which does not answer\n"
        f"The servers report their names as {triad.servername}.\nIf SERVERNAME is correct: "
    )


def test_swapped_servername_entries_are_logged_once(
    triad: FakeTriad, caplog: pytest.LogCaptureFixture
) -> None:
    primary, secondary, tertiary = (node.endpoint for node in triad.nodes)
    with (
        caplog.at_level(logging.WARNING, "palclient"),
        Client(f"{secondary},{primary},{tertiary}") as client,
    ):
        for _ in range(3):
            client.status()
            client.checkout("X").checkin()
    assert sorted(caplog.messages) == sorted(
        [
            f"SERVERNAME: {secondary} is the secondary, but SERVERNAME lists it first",
            f"SERVERNAME: {primary} is the primary, but SERVERNAME lists it second",
        ]
    )


@pytest.mark.long(each_python=True)
def test_unreachable_servername_entry_is_logged_once(
    triad: FakeTriad, caplog: pytest.LogCaptureFixture
) -> None:
    """Repeated status requests log a wrong host once, and failed checkouts a wrong port (9)."""
    with caplog.at_level(logging.WARNING, "palclient"):
        with Client(fill_endpoints("{primary},{secondary},{typo}", triad)) as client:
            for _ in range(2):
                client.status()
        with Client(fill_endpoints("9@127.0.0.1,{secondary},{tertiary}", triad)) as client:
            for _ in range(2):
                with pytest.raises(CheckoutTimeout):
                    client.checkout("X", timeout=2)
    assert caplog.messages == [
        fill_endpoints(f"SERVERNAME: the triad's {mismatch}, which does not answer", triad)
        for mismatch in (
            "third server is {tertiary}, but SERVERNAME lists {typo}",
            "first server is {primary}, but SERVERNAME lists 9@127.0.0.1",
        )
    ]


def test_checkout_succeeds_if_master_is_listed_under_two_names(triad: FakeTriad) -> None:
    """The client must not mistake them for two competing masters."""
    with Client(fill_endpoints("{primary},{secondary},{alias}", triad)) as client:
        assert client.status().master is not None
        client.checkout("X", timeout=0).checkin()
