"""Invalid arguments are refused before any request is sent."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from typing import Any

import httpx
import pytest

from palclient import AsyncClient, Client, Holder
from palclient.client.arguments import (
    MAX_HOLDER_FIELD_LENGTH,
    MAX_NAME_LENGTH,
    MAX_TTL_S,
    check_holder,
    check_request,
    check_timeout,
    check_ttl,
    get_process_holder,
)
from palclient.errors import ConfigError


@pytest.mark.parametrize("count", [0, -1, 1.0, True, "2", None, 10**400, Decimal(1)])
def test_a_count_that_is_not_a_positive_integer_is_refused(count: Any) -> None:
    """api.md, Errors: a wrong argument raises ConfigError before any request."""
    with pytest.raises(ConfigError, match="count must be a positive integer"):
        check_request("X", count)


def test_a_number_that_cannot_be_printed_is_refused() -> None:
    """Python refuses to write so many digits."""
    with pytest.raises(ConfigError, match="got a number with thousands of digits"):
        check_request("X", 10**5000)


@pytest.mark.parametrize("feature", ["", "two\nlines", "x" * (MAX_NAME_LENGTH + 1), 5, None, b"X"])
def test_an_invalid_feature_name_is_refused(feature: Any) -> None:
    """Protocol, checkouts: a name of at most 100 characters on one line."""
    with pytest.raises(ConfigError, match="feature"):
        check_request(feature, 1)
    check_request("x" * MAX_NAME_LENGTH, 1)


@pytest.mark.parametrize("version", ["", "1\n2", "1" * (MAX_NAME_LENGTH + 1), 2026.1, None])
def test_an_invalid_version_is_refused(version: Any) -> None:
    """Protocol, checkouts: printable characters, at most 100."""
    with pytest.raises(ConfigError, match="version"):
        check_request("X", 1, version)
    check_request("X", 1, "1" * MAX_NAME_LENGTH)


@pytest.mark.parametrize(
    "holder",
    [
        Holder(user="", host="pc7"),
        Holder(user="ann", host=""),
        Holder(user="ann", host="pc7", app="two\nlines"),
        Holder(user="a" * (MAX_HOLDER_FIELD_LENGTH + 1), host="pc7"),
        Holder(user="ann", host="pc7", display="\udcff"),
        Holder(user="ann", host="pc7", pid=-1),
        Holder(user="ann", host=7),  # type: ignore[arg-type]
    ],
)
def test_an_invalid_holder_is_refused(holder: Holder) -> None:
    """Protocol, checkouts: at most 256 characters on one line; no server is asked."""
    with pytest.raises(ConfigError, match=r"older"):
        Client("1@a", holder=holder)
    check_holder(Holder(user="\N{DEVANAGARI LETTER KA}\N{ZERO WIDTH JOINER}", host="pc7" * 80))


def test_invalid_names_from_the_environment_are_adapted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Protocol, checkouts: an odd user name must not prevent a checkout."""
    monkeypatch.setenv("USERNAME", "ann\udcff")
    monkeypatch.setenv("DISPLAY", "x" * 300)
    monkeypatch.setattr("sys.argv", ["/opt/two\nlines"])
    monkeypatch.setattr("socket.gethostname", lambda: "")
    shared = Client("1@a")._provider
    shared.open()
    holder = shared.holder
    check_holder(holder)
    assert holder.user == "ann?"
    assert holder.host == "unknown"
    assert holder.app == "two?lines"


@pytest.mark.parametrize(
    "system, remote, display",
    [("win32", "THIN3", "THIN3"), ("win32", "Console", ""), ("linux", "Acme Ltd", "")],
)
def test_on_a_terminal_server_the_display_is_the_remote_computer(
    monkeypatch, system, remote, display
):
    """Otherwise DUP_GROUP=D would give all its sessions one seat. Only Windows sets CLIENTNAME."""
    monkeypatch.setenv("USER", "ann")
    monkeypatch.delenv("DISPLAY", raising=False)
    monkeypatch.setenv("CLIENTNAME", remote)
    with monkeypatch.context() as patch:
        patch.setattr("sys.platform", system)
        holder = get_process_holder()
    assert holder.display == display


@pytest.mark.skipif(sys.platform == "win32", reason="POSIX only: the password database")
def test_a_service_has_the_name_of_its_account(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Without variables: else status shows 'unknown', and no rule for a USER applies."""
    for name in ("USERNAME", "USER", "LOGNAME"):
        monkeypatch.delenv(name, raising=False)
    assert get_process_holder().user == tmp_path.owner()
    monkeypatch.setattr("os.getuid", lambda: 2**31 - 7)
    assert get_process_holder().user == "unknown"


@pytest.mark.parametrize("kind", [Client, AsyncClient])
@pytest.mark.parametrize("name", ["on_event", "retry", "holder", "transport"])
def test_an_argument_of_a_wrong_type_is_refused_at_once(
    kind: Callable[..., Any], name: str
) -> None:
    """api.md, Errors: the call raises ConfigError, not a thread some time later."""
    with pytest.raises(ConfigError, match=f"{name} must be .*5"):
        kind("1@a", **{name: 5})
    client = kind("1@a")
    if name != "transport":
        with pytest.raises(ConfigError, match=f"{name} must be .*5"):
            client.with_options(**{name: 5})
    if name == "on_event":
        with pytest.raises(ConfigError, match=f"{name} must be .*5"):
            client.checkout("X", on_event=5)


def test_a_transport_of_the_wrong_kind_is_refused() -> None:
    """api.md: ``transport``."""
    with pytest.raises(
        ConfigError, match=r"transport must be an httpx\.BaseTransport or an httpx\.Client"
    ):
        Client("1@a", transport=httpx.AsyncHTTPTransport())  # type: ignore[arg-type]
    with pytest.raises(
        ConfigError,
        match=r"transport must be an httpx\.AsyncBaseTransport or an httpx\.AsyncClient",
    ):
        AsyncClient("1@a", transport=httpx.HTTPTransport())  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "seconds", [-1, -(10**400), float("nan"), "3", None, True, 1j, Decimal("sNaN")]
)
def test_an_invalid_timeout_is_refused(seconds: Any) -> None:
    """api.md, timeout: seconds, 0 or more."""
    with pytest.raises(ConfigError, match="number of seconds"):
        check_timeout(seconds)


@pytest.mark.parametrize(
    "seconds, expected",
    [
        (0, 0.0),
        (Decimal("0.5"), 0.5),
        (Fraction(1, 4), 0.25),
        (10**400, float("inf")),
        (Fraction(10**400), float("inf")),
    ],
)
def test_a_timeout_is_a_number_of_any_type(seconds: Any, expected: float) -> None:
    """It is a float from then on, since others cannot be added to the clock."""
    assert check_timeout(seconds) == expected
    assert type(check_timeout(seconds)) is float


@pytest.mark.parametrize("seconds", [0, -1, float("inf"), 10**400, float("nan"), "3", True])
def test_an_invalid_ttl_is_refused(seconds: Any) -> None:
    """Protocol, checkouts: more than 0, at most a day."""
    with pytest.raises(ConfigError, match="ttl must be more than 0 and at most"):
        check_ttl(seconds)
    assert check_ttl(MAX_TTL_S) == MAX_TTL_S


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="Linux only: /dev/full")
def test_an_output_that_cannot_be_written_is_an_error_without_a_traceback() -> None:
    """Users of the command line see no traceback."""
    with open("/dev/full", "wb") as full:
        code = "import sys; from palclient.cli import main; sys.exit(main(sys.argv[1:]))"
        ended = subprocess.run(
            [sys.executable, "-c", code, "config", "--servers", "1@a"],
            stdout=full,
            stderr=subprocess.PIPE,
            text=True,
            timeout=30,
            check=False,
        )
    assert ended.returncode == 1
    assert "Cannot write the output" in ended.stderr
    assert "Traceback" not in ended.stderr
