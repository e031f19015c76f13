"""``doctor``: the first check that fails names the fault."""

from __future__ import annotations

import json
import os
import socket
import sys
import threading
import zipfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from getpass import getuser
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from palclient import Client, ConfigError, Diagnosis, Verdict, cli, doctor
from palclient.core.servername_check import compare_links
from palclient.diagnosis.checks import CHECKS, run_checks
from palclient.values import replace
from tests.support.processes.children import (
    FAST_HEARTBEAT_S,
    SLOW_HEARTBEAT_S,
    WAIT_TIMEOUT_S,
    wait_until,
)
from tests.support.stubs import faulty_servers

pytestmark = pytest.mark.real

Play = Callable[[FakeTriad], None]

# With the nodes in this process a frozen one takes the whole time for the status: two fifths.
TIMEOUT_S = 2.0


@pytest.fixture(scope="module")
def running() -> Iterator[FakeTriad]:
    """A triad for all tests."""
    with FakeTriad(features={"X": 3}, in_process=True, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        yield triad


@pytest.fixture
def triad(running: FakeTriad) -> FakeTriad:
    """The same triad as if it had just started."""
    running.reset()
    running.wait_until_serving(WAIT_TIMEOUT_S)
    return running


@pytest.fixture(autouse=True)
def no_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    """Remove the variables that name license servers."""
    for name in list(os.environ):
        if name.startswith("PALCLIENT_") or name.endswith("LICENSE_FILE"):
            monkeypatch.delenv(name)


def first(diagnosis: Diagnosis) -> tuple[str, str]:
    """Return code and reason of the first failure."""
    check = diagnosis.first_failure
    assert check is not None, str(diagnosis)
    assert check.advice
    has_seat = any(each.name == "seat" and each.verdict is Verdict.OK for each in diagnosis.checks)
    wanted = "This computer can get a seat" if has_seat else "Fix this first"
    assert diagnosis.conclusion.startswith(wanted)
    assert diagnosis.conclusion.endswith(f": {check.code}, {check.name}.")
    return check.code, check.reason


def test_a_healthy_triad_passes_every_check(triad: FakeTriad) -> None:
    """What a plain triad lacks is skipped, and no warning."""
    steps: list[tuple[int, int]] = []
    diagnosis = doctor(
        servers=triad.servername, on_progress=lambda done, known: steps.append((done, known))
    )
    assert diagnosis.is_healthy
    assert diagnosis.conclusion == "No failure."
    skipped = [check.name for check in diagnosis.checks if check.verdict is not Verdict.OK]
    assert skipped == ["TLS", "signatures", "license file"]
    assert [check.code for check in diagnosis.checks] == [
        f"PAL-D{number:02}" for number in range(1, len(CHECKS) + 1)
    ]
    assert steps[-1] == (5, 5)
    assert triad.usage()["features"][0]["in_use"] == 0


def isolate_all(triad: FakeTriad) -> None:
    """Cut all links between the nodes."""
    triad.isolate("primary")
    triad.partition("secondary", "tertiary")


def kill_all(triad: FakeTriad) -> None:
    """Leave no node."""
    for node in triad.nodes:
        node.kill()


def delay_all(triad: FakeTriad) -> None:
    """Let each answer take longer than it should."""
    for node in triad.nodes:
        node.latency(0.55, clients_only=True)


FAULTS: dict[str, tuple[Play, str, str]] = {
    "a node is killed": (lambda t: t.secondary.kill(), "PAL-D04", "refused"),
    "all nodes are killed": (kill_all, "PAL-D04", "refused"),
    "a node is frozen": (lambda t: t.tertiary.pause(), "PAL-D06", "silent"),
    "answers drip": (lambda t: t.secondary.slicer(), "PAL-D06", "silent"),
    "answers are late": (delay_all, "PAL-D06", "slow"),
    "answers are cut off": (lambda t: t.secondary.limit_data(), "PAL-D06", "cut-off"),
    "a mail server has the port": (lambda t: t.secondary.garbage(), "PAL-D06", "other-service"),
    "a proxy answers": (lambda t: t.primary.garbage("not_json"), "PAL-D06", "other-service"),
    "a node has another version": (lambda t: t.tertiary.wrong_version(), "PAL-D06", "refuses"),
    "a node is cut off": (lambda t: t.isolate("tertiary"), "PAL-D11", "no-quorum"),
    "all links are cut": (isolate_all, "PAL-D11", "no-quorum"),
    "a disk is full": (lambda t: t.tertiary.disk_full(), "PAL-D11", "no-quorum"),
    "an old master is back": (lambda t: t.secondary.stale_master(), "PAL-D12", "two-masters"),
    "the master has too much to do": (lambda t: t.primary.overloaded(), "PAL-D14", "overloaded"),
    "all seats are taken": (lambda t: t.fill("X"), "PAL-D14", "full"),
    "the license has expired": (lambda t: t.expire("X"), "PAL-D15", "expired"),
    "a reply is lost": (lambda t: t.primary.lose_reply(9), "PAL-D15", "no-seat"),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_the_first_failure_names_the_fault(fault: str, triad: FakeTriad) -> None:
    """An unknown fault, and `doctor` alone."""
    play, code, reason = FAULTS[fault]
    play(triad)
    if reason == "no-quorum":
        # A node notices after the failover time.
        nodes = triad.nodes if play is isolate_all else [triad.tertiary]
        wait_until(lambda: all(node.state == "no_quorum" for node in nodes), fault)
    timeout_s = WAIT_TIMEOUT_S if reason == "refused" else TIMEOUT_S  # Windows takes 2 s to refuse
    assert first(doctor(servers=triad.servername, timeout=timeout_s)) == (code, reason)


def test_two_servers_that_do_not_reach_each_other_are_named(triad: FakeTriad) -> None:
    """Seats can be had, so this is a warning; one more loss would end the triad."""
    triad.partition("secondary", "tertiary")
    with Client(triad.servername) as client:
        wait_until(lambda: bool(compare_links(client.status().nodes)), "the nodes notice")
    diagnosis = doctor(servers=triad.servername)
    assert diagnosis.is_healthy
    [quorum] = [check for check in diagnosis.checks if check.verdict is Verdict.WARNING]
    assert quorum.code == "PAL-D11"
    assert quorum.reason == "cut-link"
    assert {str(triad.secondary.endpoint), str(triad.tertiary.endpoint)} <= set(
        quorum.found.replace(",", "").split()
    )


def test_a_server_without_a_quorum_is_asked_why(triad: FakeTriad) -> None:
    """Its status does not tell that its disk is full."""
    triad.tertiary.disk_full()
    assert "node's disk is full" in str(doctor(servers=triad.servername))


CONFIGURATIONS: dict[str, tuple[str, str, str]] = {
    "semicolons": ("{p};{s};{t}", "PAL-D01", "invalid"),
    "an unknown name": ("{p},{s},27000@nowhere.invalid", "PAL-D03", "other-name"),
    "a wrong port": ("{p},9@127.0.0.1,{t}", "PAL-D04", "other-name"),
    "a server named twice": ("{p},{s},{alias}", "PAL-D08", "same-server"),
    "one server of three": ("{p}", "PAL-D08", "part-of-triad"),
}


@pytest.mark.parametrize("mistake", CONFIGURATIONS)
def test_the_first_failure_names_a_wrong_servername(mistake: str, triad: FakeTriad) -> None:
    text, code, reason = CONFIGURATIONS[mistake]
    p, s, t = (node.endpoint for node in triad.nodes)
    servers = text.format(p=p, s=s, t=t, alias=p.replace("127.0.0.1", "localhost"))
    diagnosis = doctor(servers=servers, timeout=TIMEOUT_S)
    assert first(diagnosis) == (code, reason)


def test_a_wrong_order_is_a_warning(triad: FakeTriad) -> None:
    """Seats can be had."""
    p, s, t = (node.endpoint for node in triad.nodes)
    diagnosis = doctor(servers=f"{s},{p},{t}")
    assert diagnosis.is_healthy
    warnings = [each for each in diagnosis.checks if each.verdict is Verdict.WARNING]
    assert [(each.code, each.reason) for each in warnings] == [("PAL-D08", "wrong-place")]


def test_servers_without_tls_fail_that_check(triad: FakeTriad, tmp_path: Path) -> None:
    """A configuration with TLS, and servers without."""
    ini = triad.write_ini(tmp_path / "x.ini")
    ini.write_text(f"{ini.read_text()}TLS=yes\n")
    assert first(doctor(ini=ini, timeout=TIMEOUT_S))[0] == "PAL-D05"


def test_a_triad_with_tls_and_signatures(tmp_path: Path) -> None:
    """No check is skipped but that of the license file, and a frozen node is no closed port."""
    with FakeTriad(
        features={"X": 3}, in_process=True, tls=True, signed=True, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        ini, keys = triad.write_ini(tmp_path / "x.ini"), triad.publisher_keys
        checks = doctor(ini=ini, publisher_keys=keys).checks
        assert [each.name for each in checks if each.verdict is not Verdict.OK] == ["license file"]
        others = doctor(ini=ini, publisher_keys=["ab" * 32], timeout=TIMEOUT_S)
        assert first(others) == ("PAL-D07", "not-signed")
        triad.tertiary.pause()
        frozen = doctor(ini=ini, publisher_keys=keys, timeout=TIMEOUT_S)
        assert first(frozen) == ("PAL-D06", "silent")


def test_a_server_without_a_quorum_is_asked_over_tls(tmp_path: Path, monkeypatch) -> None:
    """The TLS settings of the INI file apply to every request."""
    # A server that answered slowly is not asked.
    monkeypatch.setattr("palclient.diagnosis.collector.FAST_RESPONSE_S", WAIT_TIMEOUT_S)
    with FakeTriad(
        features={"X": 3}, in_process=True, tls=True, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(45)
        triad.tertiary.disk_full()
        ini = triad.write_ini(tmp_path / "x.ini")
        wait_until(lambda: "node's disk is full" in str(doctor(ini=ini)), "it gives a reason")


def test_a_server_without_a_port_was_searched_on_ten() -> None:
    """N2: the message says which."""
    diagnosis = doctor(servers="@127.0.0.4", timeout=TIMEOUT_S)
    assert first(diagnosis)[0] == "PAL-D04"
    assert "127.0.0.4, each port from 27000 to 27009: " in str(diagnosis)


def test_what_outranks_the_ini_file_is_a_warning(
    triad: FakeTriad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """I5: unless it names the same servers."""
    for value, verdict in ((triad.servername, Verdict.OK), ("27000@old", Verdict.WARNING)):
        monkeypatch.setenv("LM_LICENSE_FILE", value)
        checks = doctor(servers=triad.servername).checks
        assert checks[1].verdict is verdict


def test_an_ini_file_that_a_variable_overrides_is_a_warning(
    triad: FakeTriad, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """I4: somebody has edited it, and nothing has changed."""
    ini = tmp_path / "x.ini"
    ini.write_text("[L]\nSERVERNAME=27000@new\n")
    monkeypatch.setenv("PALCLIENT_INI", str(ini))
    monkeypatch.setenv("PALCLIENT_SERVERNAME", triad.servername)
    check = doctor().checks[1]
    assert check.verdict == Verdict.WARNING
    assert check.reason == "overridden"
    assert f"SERVERNAME=27000@new in {ini}: variable PALCLIENT_SERVERNAME overrides" in check.found
    monkeypatch.setenv("PALCLIENT_SERVERNAME", "27000@old.invalid")
    assert first(doctor()) == ("PAL-D02", "hidden")


def test_an_excluded_user_is_sent_to_the_options_file(tmp_path: Path) -> None:
    """Another user may be let in, so whoever runs this may not see the problem."""
    (tmp_path / "x.opt").write_text(f"EXCLUDE X USER {getuser()}\n")
    options = tmp_path / "x.opt"
    with FakeTriad(
        features={"X": 1}, options_file=options, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        assert first(doctor(servers=triad.servername)) == ("PAL-D15", "excluded")


def test_the_license_file_is_compared_with_servername(triad: FakeTriad, tmp_path: Path) -> None:
    """Also of servers that do not answer."""
    path = triad.write_license(tmp_path / "x.lic")
    diagnosis = doctor(servers=triad.servername, license_file=path)
    assert diagnosis.is_healthy
    diagnosis = doctor(servers="27000@a.invalid", license_file=path, timeout=TIMEOUT_S)
    check = next(check for check in diagnosis.checks if check.name == "license file")
    assert check.verdict == Verdict.FAILURE
    assert check.reason == "other-servers"
    with pytest.raises(ConfigError, match=r"none\.lic"):
        doctor(servers=triad.servername, license_file=tmp_path / "none.lic")


# --- FLEXnet --------------------------------------------------------------------------------------

REPORT = """\
License server status: {servers}
    License file(s) on lic1: /opt/x.lic:
lic1: license server UP (MASTER) v11.19.0
lic2: license server UP v11.19.0
lic3: {third}
Vendor daemon status (on lic1):
  acme: {daemon}
Feature usage info:
Users of CAD:  (Total of 2 licenses issued;  Total of {used} licenses in use)
"""


@pytest.mark.parametrize(
    "change, code",
    [
        ({}, None),
        ({"daemon": "The desired vendor daemon is down. (-97,121)"}, "PAL-D11"),
        ({"third": "Cannot connect to license server system. (-15,570:111)"}, "PAL-D11"),
        ({"used": "2"}, "PAL-D14"),
    ],
    ids=["healthy", "vendor daemon down", "server down", "full"],
)
def test_flexnet_servers_are_judged_by_lmstat(
    change: dict[str, str], code: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """From a file, and from `lmutil` on the PATH."""
    facts = {"third": "license server UP v11.19.0", "daemon": "UP v11.19.0", "used": "0"} | change
    path = tmp_path / "lmstat.txt"
    path.write_text(REPORT.format(servers="27000@lic1,27000@lic2,27000@lic3", **facts))
    with ExitStack() as stack:
        ports = [
            stack.enter_context(
                faulty_servers.StubServer(faulty_servers.closes_without_response)
            ).port
            for _ in range(3)
        ]
        servers = ",".join(f"{port}@127.0.0.1" for port in ports)
        found = [doctor(servers=servers, lmstat=path, timeout=TIMEOUT_S)]
        if sys.platform != "win32":
            program = tmp_path / "lmutil"
            program.write_text(f"#!/bin/sh\ncat '{path}'\n")
            program.chmod(0o755)
            monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
            found.append(doctor(servers=servers, timeout=TIMEOUT_S))
    for diagnosis in found:
        failure = diagnosis.first_failure
        assert (failure and failure.code) == code, str(diagnosis)
        assert "seat: these are FLEXnet servers" in str(diagnosis)


def test_an_lmutil_that_cannot_start_is_like_none(
    triad: FakeTriad, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It may be for another processor, or need a loader that is not installed."""
    (tmp_path / "lmutil").write_text("#!/no/such/loader\n")
    (tmp_path / "lmutil").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert doctor(servers=triad.servername).facts.grant is not None


# --- time, files ----------------------------------------------------------------------------------


class DeadShare:
    """A path whose file system does not answer until the test is over."""

    def __init__(self) -> None:
        self.is_back = threading.Event()

    def __fspath__(self) -> str:
        self.is_back.wait()
        return "none"


def test_a_file_that_blocks_for_ever_does_not_block_the_diagnosis() -> None:
    """At most 5 s with any fault."""
    path = DeadShare()
    try:
        diagnosis = doctor(servers="27000@a.invalid", license_file=path, timeout=0.1)
    finally:
        path.is_back.set()
    assert first(diagnosis) == ("PAL-D01", "invalid")
    assert "ports: timed out" in str(diagnosis)


def test_a_diagnosis_whose_time_ran_out_is_not_healthy(triad: FakeTriad) -> None:
    """Neither before nor after the servers have told their status."""
    facts = replace(doctor(servers=triad.servername).facts, is_complete=False, grant=None, usage=())
    for known in (facts, replace(facts, status=None)):
        diagnosis = Diagnosis(checks=run_checks(known))
        assert "features: timed out" in str(diagnosis)
        assert "late" in {check.reason for check in diagnosis.checks}
        assert not diagnosis.is_healthy


def bundled(diagnosis: Diagnosis, folder: Path, *, redact: bool) -> str:
    """Return all text of a bundle."""
    diagnosis.save(folder / "bundle.zip", redact=redact)
    with zipfile.ZipFile(folder / "bundle.zip") as file:
        return "\n".join(file.read(name).decode() for name in file.namelist())


def test_a_redacted_bundle_quotes_no_file_variable_or_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No pattern finds the names in such text."""
    (tmp_path / "x.lic").write_text("SERVER oldhost 001122334455\nstrayword\n")
    monkeypatch.setenv("LM_LICENSE_FILE", "Ann Smith.lic")
    with FakeTriad(
        features={"X": 1}, in_process=True, tls=True, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        triad.tertiary.other_name()
        served = doctor(ini=triad.write_ini(tmp_path / "x.ini"), timeout=WAIT_TIMEOUT_S)
    for diagnosis, names in (
        (served, ["other.example", "Smith"]),
        (doctor(servers="9@127.0.0.1", license_file=tmp_path / "x.lic"), ["oldhost", "strayword"]),
        (doctor(servers="27000@lic1 lic2"), ["lic2"]),
    ):
        for redact in (False, True):
            text = bundled(diagnosis, tmp_path, redact=redact)
            assert [name for name in names if name in text] == ([] if redact else names)
            assert diagnosis.conclusion in text


def test_a_bundle_has_no_password_of_a_url(tmp_path: Path) -> None:
    """The message for a wrong SERVERNAME quotes it."""
    diagnosis = doctor(servers="https://ann:sesame@lic1:27000")
    assert "sesame" not in bundled(diagnosis, tmp_path, redact=False)


def test_the_bundle_has_no_names_and_no_secrets(
    triad: FakeTriad, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """``--redact``."""
    folder = tmp_path / "Acme Corp"
    folder.mkdir()
    ini = triad.write_ini(folder / "Acme Risk.ini")
    secrets = ["old.acme.example", 'SIGN="00AA', "7f00"]
    monkeypatch.setenv("LM_LICENSE_FILE", f"27000@{secrets[0]}:{folder}/x.lic")
    monkeypatch.setenv("ACME_LICENSE_FILE", f'{secrets[1]}{secrets[2]}"')
    for redact in (False, True):
        path = tmp_path / "bundle.zip"
        doctor(ini=ini).save(path, redact=redact)
        with zipfile.ZipFile(path) as file:
            texts = {name: file.read(name).decode() for name in file.namelist()}
        assert set(texts) == {"diagnosis.txt", "diagnosis.json", "servers.json", "system.json"}
        everything = "\n".join(texts.values())
        assert "PAL-D16" in everything
        assert secrets[2] not in everything
        names = ["acme.example", "Acme Corp", "Acme Risk", "127.0.0.1", str(tmp_path)]
        names += [name for name in (socket.gethostname(), getuser()) if name != "root"]
        assert [name in everything for name in names[:5]] == [not redact] * 5
        if redact:
            assert not [name for name in names if name in everything]
            # The same name is the same word everywhere.
            nodes = json.loads(texts["servers.json"])["nodes"]
            assert len({node["endpoint"].partition("@")[2] for node in nodes}) == 1
            assert nodes[0]["endpoint"].partition("@")[2] in texts["diagnosis.txt"]


def test_the_command_prints_text_or_json(
    triad: FakeTriad, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """API, the command line."""
    command = ["doctor", "--servers", triad.servername, "--feature", "X"]
    assert cli.main(command) == 0
    printed = capsys.readouterr()
    assert printed.out.startswith("PAL-D01 ok       configuration: SERVERNAME=")
    assert printed.out.endswith("\nNo failure.\n")
    assert printed.err == ""
    path = tmp_path / "x.zip"
    assert cli.main([*command, "--json", "--feature", "Y", "--bundle", str(path)]) == 1
    results = json.loads(capsys.readouterr().out)
    assert results["first_failure"] == "PAL-D14"
    assert {"code", "name", "verdict", "reason", "found", "advice"} == set(results["checks"][0])
    assert path.exists()
    assert cli.main([*command, "--json", "--license", str(tmp_path / "none")]) == 2
    assert json.loads(capsys.readouterr().out)["exit_code"] == 2
    with pytest.raises(SystemExit):
        cli.main([*command, "--redact"])
