"""Run real triads from a license file (T10 to T13) and an options file (G7)."""

from __future__ import annotations

import subprocess
import sys
import time
import uuid
from contextlib import ExitStack
from pathlib import Path

import pytest

from fakeserver import FakeNode, FakeTriad, FakeTriadError
from fakeserver.__main__ import main
from fakeserver.runtime import driver
from palclient import CheckoutDenied, Client, cli
from palclient.core.servername_check import compare_configuration
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.file.signing import new_key
from palclient.licenses.file.text_signing import sign_license
from tests.support.fake_requests import CHECKOUT_BODY, request_node
from tests.support.processes.children import (
    FAST_HEARTBEAT_S,
    SLOW_HEARTBEAT_S,
    WAIT_TIMEOUT_S,
    wait_until,
)

pytestmark = pytest.mark.real

LICENSE = sign_license(
    """\
SERVER lic1 0A0027000001 27000 PRIMARY_IS_MASTER HEARTBEAT_INTERVAL=10
SERVER lic2 0A0027000002 27000
SERVER lic3 0A0027000003 27000
VENDOR palisade
FEATURE X palisade 8.0 permanent 2
INCREMENT X palisade 9.0 permanent 1
FEATURE OLD palisade 8.0 31-dec-2020 5
FEATURE COMING palisade 8.0 permanent 5 START=1-jan-2999
FEATURE FREE palisade 8.0 permanent uncounted HOSTID=ANY
FEATURE STRANGE elsewhere 8.0 permanent 5
""",
    new_key(),
)
START_OF_3000 = 32_503_680_000.0
EVERYWHERE = [("127.0.0.1", "ANY"), ("127.0.0.2", "ANY"), ("127.0.0.3", "ANY")]
needs_three_addresses = pytest.mark.skipif(
    sys.platform == "darwin", reason="macOS has no 127.0.0.2 unless somebody sets it up"
)


def written(folder: Path, text: str, name: str = "license.dat") -> Path:
    """Write a license file with this text."""
    (folder / name).write_text(text, encoding="utf-8")
    return folder / name


def code(node: FakeNode, user: str, *, feature: str = "X", version: str = "0") -> int:
    """Check out one seat; return the status, or the code of the refusal."""
    asked = {
        **CHECKOUT_BODY,
        "feature": feature,
        "version": version,
        "holder": {"user": user, "host": "pc7"},
    }
    status, body = request_node(node, "PUT", f"/v1/checkouts/{uuid.uuid4()}", asked)
    return int(body.get("code", status))


# --- the license file -----------------------------------------------------------------------------


@needs_three_addresses
def test_a_triad_runs_from_a_license_file(tmp_path: Path) -> None:
    """T10, T12, -10, -21, -31: pools, versions and dates come from the file's lines.

    An interval of 10 s is scaled. A node that finds the file altered does not start.
    """
    file = written(tmp_path, LICENSE)
    with FakeTriad(license_file=file, ports=(0, 0, 0)) as triad:
        assert [node.host for node in triad.nodes] == ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
        master = triad.wait_until_serving(15.0)
        status = triad.status()["primary"]
        assert status["heartbeat_interval_s"] == 0.05
        assert status["failover_s"] == pytest.approx(0.195)
        assert status["primary_is_master"] is True
        assert [(pool["feature"], pool["total"]) for pool in triad.usage()["features"]] == [
            ("X", 3),
            ("OLD", 0),
            ("COMING", 0),
        ]
        assert [code(master, "ann", version="8.5") for _ in range(2)] == [201, -4]
        assert [code(master, "ann", version="8.0") for _ in range(3)] == [201, 201, -4]
        assert [
            code(master, "ann", version="9.1"),
            code(master, "ann", feature="OLD"),
            code(master, "ann", feature="COMING"),
        ] == [-21, -10, -31]
        refused = request_node(
            master, "PUT", f"/v1/checkouts/{uuid.uuid4()}", {**CHECKOUT_BODY, "feature": "OLD"}
        )[1]
        assert refused["detail"] == (
            f"The license for 'OLD' has expired. It was valid through 2020-12-31 UTC"
            f" ({file}, line 9). The server saw user 'ann', host 'pc7', display ':0',"
            " address 127.0.0.1, version 0."
        )
        read, *_ = triad.journal.named("license")
        assert read.facts["not_served"] == [
            "line 13: an uncounted license needs no server",
            "line 15: no VENDOR line names elsewhere",
        ]
        assert triad.write_license(tmp_path / "copy.dat").read_text(encoding="utf-8") == LICENSE
        written(tmp_path, LICENSE.replace("permanent 2", "permanent 3", 1))
        with pytest.raises(FakeTriadError, match=r"license\.dat, line 5: .*\(-8\)"):
            triad.tertiary.restart()
        assert triad.tertiary.state == "down"


def test_reports_name_the_vendor_daemon_of_the_license_file(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The usage report, the lmstat report and the debug log."""
    servers = "".join(LICENSE.splitlines(keepends=True)[:3])
    features = "FEATURE X acme 1.0 permanent 2 SIGN=1\nFEATURE Y other 1.0 permanent 2 SIGN=1\n"
    file = written(tmp_path, f"{servers}VENDOR acme\nVENDOR other\n{features}")
    hosts = ["127.0.0.1"] * 3
    with FakeTriad(
        license_file=file,
        ports=(0, 0, 0),
        hosts=hosts,
        in_process=True,
        heartbeat_s=SLOW_HEARTBEAT_S,
    ) as triad:
        master = triad.wait_until_serving(WAIT_TIMEOUT_S)
        with Client(triad.servername) as client, client.checkout("X"):
            assert [pool.vendor for pool in client.usage()] == ["acme", "other"]
            assert cli.main(["status", "--servers", triad.servername, "--lmstat"]) == 0
        log = master.log_lines()
    shown = capsys.readouterr().out
    assert shown.index("\n  acme: UP v") < shown.index("Users of X")
    assert shown.index("Users of X") < shown.index("\n  other: UP v") < shown.index("Users of Y")
    assert '  "X" v1.0, vendor: acme, expiry: permanent' in shown
    assert log
    assert all(" (acme) " in line for line in log)


@needs_three_addresses
def test_a_license_begins_when_the_wall_clock_is_set(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A machine may get the right time only after it has started its servers."""
    file = written(tmp_path, LICENSE)
    with FakeTriad(license_file=file, ports=(0, 0, 0), in_process=True) as triad:
        master = triad.wait_until_serving(15.0)
        assert code(master, "ann", feature="COMING") == -31
        monkeypatch.setattr(driver, "wall_s", lambda: START_OF_3000)
        assert code(master, "ann", feature="COMING") == 201
        assert str(triad.status()["primary"]["server_time"]).startswith("3000-01-01T00:00:0")


@pytest.mark.parametrize(
    "old, new, message",
    [
        ("SERVER lic3 0A0027000003 27000\n", "", "line 2: There are 2 SERVER lines. (-2)"),
        ("VENDOR", "SERVER lic4 ANY 27000\nVENDOR", "line 4: There are 4 SERVER lines. (-2)"),
        (
            "27000 PRIMARY_IS_MASTER",
            "PRIMARY_IS_MASTER 27000",
            "line 1: PRIMARY_IS_MASTER before the port. (-2)",
        ),
        (
            "0002 27000",
            "0002 27000 PRIMARY_IS_MASTER",
            "line 2: PRIMARY_IS_MASTER on SERVER line 2. (-2)",
        ),
        (
            "INTERVAL=10",
            "INTERVAL=121",
            "line 1: HEARTBEAT_INTERVAL must be at most 120, got 121. (-2)",
        ),
        (
            "0A0027000002",
            "0A0027000009",
            (
                "line 5: The signature of X is invalid. This line or the host ID on a SERVER line"
                " was changed after the license was signed. (-8)"
            ),
        ),
        (
            "8.0 permanent 2",
            "8.0 permanent 3",
            "line 5: The signature of X is invalid. This line or the host ID",
        ),
    ],
)
def test_a_node_does_not_start_with_an_invalid_license(
    old: str, new: str, message: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """T10, T12: exit code 2; the message has the file, line, reason and error number."""
    assert old in LICENSE
    file = written(tmp_path, LICENSE.replace(old, new, 1))
    assert (
        main(
            ["--license", str(file), "--node", "secondary", "--state-dir", str(tmp_path / "state")]
        )
        == 2
    )
    assert f"{file}, {message}" in capsys.readouterr().err


def test_a_node_does_not_start_with_a_license_for_other_machines(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """T12: -9 for a single node and for a machine of a triad."""
    file = written(tmp_path, LICENSE)
    assert (
        main(
            [
                "--license",
                str(file),
                "--node",
                "primary",
                "--hostid",
                "0A0027000009",
                "--state-dir",
                str(tmp_path / "state"),
            ]
        )
        == 2
    )
    reason = (
        f"{file}, line 1: No SERVER line matches the host ID of this machine (0A0027000009). (-9)"
    )
    assert reason in capsys.readouterr().err
    with (
        pytest.raises(
            FakeTriadError, match=r"matches the host ID of this machine \(0A0027000009\)\. \(-9\)"
        ),
        FakeTriad(
            license_file=file,
            ports=(0, 0, 0),
            hosts=["127.0.0.1"] * 3,
            hostids=["0A0027000009", "0A0027000002", "0A0027000003"],
        ),
    ):
        pass


def test_license_files_are_read_in_alphabetical_order(
    tmp_path: Path,
) -> None:
    """T11: check the roles and the two log lines."""
    lines = [f"SERVER {host} ANY 27000\n" for host in ("gamma", "alpha", "beta")]
    rest = "VENDOR palisade\nFEATURE X palisade 1.0 permanent 1\n"
    here, there = (
        written(tmp_path, "".join([*order, rest]), name)
        for name, order in (("here.dat", lines), ("there.dat", lines[::-1]))
    )
    with FakeTriad(
        license_file=[here, there, here], ports=(0, 0, 0), hosts=["127.0.0.1"] * 3
    ) as triad:
        triad.wait_until_serving(15.0)
        for node in triad.nodes:
            texts = [line.split(" ", 2)[2] for line in node.log_lines()]
            assert texts[1:3] == [
                "License File SERVER line order mismatch.",
                "Using alphabetical order",
            ]
        alpha, *_ = [entry for entry in triad.journal.named("license") if entry.node == "primary"]
        assert alpha.facts["file"] == str(there)  # alpha is the machine of the second SERVER line


@pytest.fixture
def two_and_five(tmp_path: Path) -> tuple[Path, Path]:
    """Two license files for one triad, with other numbers of seats."""
    head = "".join(f"SERVER {host} ANY 27000\n" for host in ("a", "b", "c")) + "VENDOR palisade\n"
    two, five = (
        written(tmp_path, f"{head}FEATURE X palisade 1.0 permanent {seats}\n", f"{seats}.dat")
        for seats in (2, 5)
    )
    return two, five


def test_usage_adds_up_at_a_master_with_fewer_seats(two_and_five: tuple[Path, Path]) -> None:
    """E8: held seats stay with their holders, so each of them is counted."""
    two, five = two_and_five
    with (
        FakeTriad(
            license_file=[five, two, five],
            ports=(0, 0, 0),
            hosts=["127.0.0.1"] * 3,
            in_process=True,
        ) as triad,
        Client(triad.servername) as client,
    ):
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        leases = [client.checkout("X") for _ in range(4)]
        triad.primary.kill()
        triad.wait_for_master(WAIT_TIMEOUT_S)
        [pool] = client.usage()
        assert pool.total == 2
        assert pool.in_use == len(leases)
        assert len(pool.holders) == len(leases)


def test_usage_has_the_seats_of_a_pool_that_the_new_master_lacks(
    tmp_path: Path, two_and_five: tuple[Path, Path]
) -> None:
    """Their holders keep them, so the report must show them."""
    two, _ = two_and_five
    more = written(tmp_path, f"{two.read_text()}FEATURE Y palisade 1.0 permanent 3\n", "more.dat")
    hosts = ["127.0.0.1"] * 3
    with FakeTriad(
        license_file=[more, two, two],
        ports=(0, 0, 0),
        hosts=hosts,
        in_process=True,
        heartbeat_s=FAST_HEARTBEAT_S,
        ttl_s=60.0,
    ) as triad:
        assert code(triad.wait_until_serving(WAIT_TIMEOUT_S), "ann", feature="Y") == 201
        triad.primary.kill()
        triad.wait_for_master(WAIT_TIMEOUT_S)
        with Client(triad.servername) as client:
            pools = client.usage()
    shown = [(pool.feature, pool.total, pool.in_use, len(pool.holders)) for pool in pools]
    assert shown == [("X", 2, 0, 0), ("Y", 0, 1, 1)]


def test_the_master_and_status_tell_that_license_files_differ(
    tmp_path: Path, two_and_five: tuple[Path, Path]
) -> None:
    """Else clients learn of it only when the mastership moves, and seats are missing."""
    two, five = two_and_five
    options = tmp_path / "options.opt"
    options.write_text("LINGER X 5\n")
    with FakeTriad(
        license_file=[five, five, two],
        options_file=options,
        ports=(0, 0, 0),
        hosts=["127.0.0.1"] * 3,
        in_process=True,
        heartbeat_s=FAST_HEARTBEAT_S,
    ) as triad:
        master = triad.wait_until_serving(WAIT_TIMEOUT_S)
        here, other, last = (f"{node.port}@127.0.0.1" for node in triad.nodes)
        wait_until(
            lambda: f"{last} has other licenses than {here}" in "\n".join(master.log_lines()),
            "the log says so",
        )
        with Client(triad.servername) as client:
            findings = compare_configuration(client.status().nodes)
        assert [finding.message for finding in findings] == [
            f"{last} has different licenses than {here}"
        ]
        [compared] = triad.journal.named("compared")
        assert compared.facts["differing"] == "licenses"
        options.write_text("# a comment\n\nLINGER X 6\n")
        triad.secondary.reread()
        wait_until(
            lambda: f"{other} has another options file than" in "\n".join(master.log_lines()),
            "the log says so",
        )
        master.reread()
        wait_until(
            lambda: f"{other} now has the same files as {here}" in "\n".join(master.log_lines()),
            "the log says so",
        )


@needs_three_addresses
def test_a_server_without_a_port_uses_the_first_free_port(tmp_path: Path) -> None:
    """T13: clients that use @host find it."""
    lines = "".join(f"SERVER {host} {hostid}\n" for host, hostid in EVERYWHERE)
    file = written(tmp_path, f"{lines}VENDOR palisade\nFEATURE X palisade 1.0 permanent 1\n")
    with FakeTriad(license_file=file) as triad:
        triad.wait_until_serving(15.0)
        assert all(27000 <= node.port <= 27009 for node in triad.nodes)
        with Client(servers="@127.0.0.1,@127.0.0.2,@127.0.0.3") as client, client.checkout("X"):
            assert triad.usage()["features"][0]["in_use"] == 1


def test_a_triads_generated_license_can_start_another_triad(tmp_path: Path) -> None:
    """API: write_license writes a valid file; a triad started from it has the same SERVERNAME."""
    with FakeTriad(
        features={"X": 3, "Y": 1}, primary_is_master=False, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        file = triad.write_license(tmp_path / "license.dat")
        read = read_license_file(file)
        assert [(server.host, server.port) for server in read.servers] == [
            (node.host, node.port) for node in triad.nodes
        ]
    assert read.errors == ()
    assert read.primary_is_master is False
    assert [(line.name, line.count, bool(line.sign)) for line in read.features] == [
        ("X", 3, True),
        ("Y", 1, True),
    ]
    with FakeTriad(license_file=file, start=["primary"]) as again:
        assert again.servername == triad.servername


@needs_three_addresses
@pytest.mark.slow
def test_three_nodes_that_were_started_one_by_one_find_each_other(tmp_path: Path) -> None:
    """T12, T13: ``python -m fakeserver --license FILE --node ROLE``, and no port in the file."""
    lines = "".join(f"SERVER {host} {hostid}\n" for host, hostid in EVERYWHERE)
    file = written(tmp_path, f"{lines}VENDOR palisade\nFEATURE X palisade 1.0 permanent 1\n")
    with ExitStack() as stack:
        for role in ("primary", "secondary", "tertiary"):
            command = [
                sys.executable,
                "-m",
                "fakeserver",
                "--license",
                str(file),
                "--node",
                role,
                "--state-dir",
                str(tmp_path / role),
            ]
            node = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
            stack.callback(node.terminate)
            assert node.stdout is not None
            assert node.stdout.readline().startswith(f"{role} 2700")
        with (
            Client(servers="@127.0.0.1,@127.0.0.2,@127.0.0.3", timeout=20) as client,
            client.checkout("X"),
        ):
            deadline = time.monotonic() + 10
            while (
                sum(node.state in {"MASTER", "master", "standby"} for node in client.status().nodes)
                < 3
            ):
                assert time.monotonic() < deadline, client.status()


# --- the options file -----------------------------------------------------------------------------


def test_the_options_file_is_read_at_start_and_on_reload(tmp_path: Path) -> None:
    """G7: codes -38, -39, -87, -101 over HTTP.

    An unreadable file changes nothing. A reset keeps the options that were read last.
    """
    file = tmp_path / "palisade.opt"
    file.write_text(
        "EXCLUDE X USER bob\nRESERVE 1 X USER ann\nMAX 1 X USER carl\nNOLOG IN\n",
        encoding="ascii",
    )
    # This test has no failover, so a slow heartbeat does not delay it.
    with FakeTriad(features={"X": 2, "Y": 1}, options_file=file, heartbeat_s=1.0) as triad:
        triad.wait_until_serving(15.0)
        assert [code(triad.primary, user) for user in ("bob", "carl", "carl", "dora", "ann")] == [
            -38,
            201,
            -87,
            -101,
            201,
        ]
        read, *_ = triad.journal.named("options")
        assert read.facts["file"] == str(file)
        assert read.facts["rules"] == 3
        assert "NOLOG is parsed but not enforced" in str(read.facts["problems"])
        file.unlink()
        with pytest.raises(ValueError, match=r"palisade\.opt"):
            triad.reread()
        file.write_text("INCLUDE Y USER ann\n", encoding="ascii")
        assert code(triad.primary, "bob", feature="Y") == 201
        triad.reread()
        assert code(triad.primary, "bob", feature="Y") == -39
        triad.reset()
        assert [code(triad.primary, "bob"), code(triad.primary, "bob", feature="Y")] == [201, -39]


def test_seats_of_an_expired_line_fill_no_reservation(tmp_path: Path) -> None:
    """Expired lines bring no seats; a denial has the numbers of the usage report."""
    head = "".join(f"SERVER {host} ANY 27000\n" for host in ("a", "b", "c")) + "VENDOR palisade\n"
    lines = (f"INCREMENT X palisade 1.0 {end} 2 SIGN=1\n" for end in ("1-jan-2020", "permanent"))
    options = tmp_path / "options.opt"
    options.write_text("RESERVE 1 X USER ann\n")
    with FakeTriad(
        license_file=written(tmp_path, head + "".join(lines), "x.dat"),
        options_file=options,
        ports=(0, 0, 0),
        hosts=["127.0.0.1"] * 3,
        in_process=True,
        heartbeat_s=SLOW_HEARTBEAT_S,
    ) as triad:
        master = triad.wait_until_serving(WAIT_TIMEOUT_S)
        assert [code(master, user) for user in ("bob", "bob", "ann", "ann")] == [201, -101, 201, -4]
        with (
            Client(triad.servername) as client,
            pytest.raises(CheckoutDenied, match="2 of 2 seats"),
        ):
            client.checkout("X")


def test_a_node_does_not_start_without_its_options_file(tmp_path: Path) -> None:
    """G7: the message names the file."""
    with (
        pytest.raises(FakeTriadError, match=r"nowhere\.opt"),
        FakeTriad(features={"X": 1}, options_file=tmp_path / "nowhere.opt"),
    ):
        pass


@pytest.mark.parametrize("end", ["27005", "27000 PRIMARY_IS_MASTER", "27000 HEARTBEAT_INTERVAL=5"])
def test_other_server_lines_are_told_and_are_no_other_order(tmp_path: Path, end: str) -> None:
    """Also though the first file alone defines the machines."""
    text = "SERVER c ANY {}\nSERVER a ANY 27000\nSERVER b ANY 27000\nVENDOR palisade\n"
    here = written(tmp_path, text.format(27000), "here.dat")
    there = written(tmp_path, text.format(end), "there.dat")
    with FakeTriad(
        license_file=[here, there, here], ports=(0, 0, 0), hosts=["127.0.0.1"] * 3, in_process=True
    ) as triad:
        triad.wait_until_serving(15.0)
        with Client(triad.servername) as client:
            [finding] = compare_configuration(client.status().nodes)
        assert finding.message.startswith(f"{triad.secondary.endpoint} has different SERVER lines")
