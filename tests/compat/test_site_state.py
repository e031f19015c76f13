"""A site's settings file, usage by group and borrowed seats survive an upgrade from 0.4.0 on.

``programs/store_site.py`` wrote the fixtures.
"""

import json
import shutil

import pytest

import palclient
from tests.compat.internals import patch_borrower_identity, set_clock
from tests.compat.sample_site import OPTIONS, TERMS, checkouts_by_group, sign_license_with_new_key
from tests.compat.stored_state import load_etcd_fixture, read_metadata, unit_command
from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.processes.children import wait_until
from tests.support.processes.console import ConsoleClient
from tests.support.processes.released_servers import (
    ReleasedServerProcess,
    read_etcd_keys,
    run_admin_command,
    run_installed_palserver,
    versioned_triad,
    write_etcd_keys,
)
from tests.support.processes.servers import DAY_S
from tests.support.releases import (
    CURRENT_SOURCE,
    SETTINGS_FILE_RELEASES,
    STORED_FIXTURES_DIR,
    home_environment,
)
from tests.support.systems import needs_linux

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(400)]

BORROWER = palclient.Holder(user="usér", host="pc1")


@pytest.fixture(
    scope="module",
    params=[
        commit
        for commit in SETTINGS_FILE_RELEASES
        if (STORED_FIXTURES_DIR / commit / "site").exists()
    ],
)
def fixture_dir(request):
    """The site files of an earlier release. Releases that changed no format have none."""
    return STORED_FIXTURES_DIR / request.param / "site"


def report_checkouts_by_group(node):
    return checkouts_by_group(json.loads(run_admin_command(node, "report", "--by-group", "--json")))


def read_events(node):
    """Return (kind, user) for each event in a server's audit log."""
    events = json.loads(run_admin_command(node, "events", "--json"))["events"]
    return [(event["kind"], event["user"]) for event in events]


@pytest.fixture
def server(fixture_dir, tmp_path):
    """An unstarted server with a release's state and settings, and a license from a new signer."""
    _, clock_offset_s = read_metadata(fixture_dir / "single.json")
    with ReleasedServerProcess(
        tmp_path / "server", CURRENT_SOURCE, clock_offset_s=clock_offset_s
    ) as server:
        shutil.copytree(fixture_dir / "single", server.state_dir)
        for name in ("palserver.ini", "site.opt"):
            shutil.copy(fixture_dir / name, server.directory)
        sign_license_with_new_key(server)
        yield server


@needs_linux("systemd")
def test_released_unit_and_settings_file_restore_full_server_state(fixture_dir, server):
    """An upgraded server keeps the history, warnings, seats and settings of an earlier release.

    The release's state was saved by ``programs/store_site.py``, along with the expected values.
    """
    metadata, _ = read_metadata(fixture_dir / "single.json")

    # The history has the usage by group, dee's idle check-in and bob's borrow ("loan").
    assert report_checkouts_by_group(server) == metadata["use"]
    assert {("idle", "dee"), ("loan", "bob")} <= set(read_events(server))

    # Start with the arguments in the release's systemd unit. The server must remember that a rule
    # excludes a current holder, and which key signed the previous license.
    unit = (fixture_dir / "palserver.service").read_text().replace("/FOLDER", str(server.directory))
    server.command[2:] = unit_command(unit, "ExecStart")[3:]  # skip "python -m palserver"
    server.start()
    for warning in ("1 current holder of F would be denied", "no longer signed with the same"):
        wait_until(lambda warning=warning: warning in server.warnings(), warning, TRIAD_TIMEOUT_S)

    # cy's lease ("grown") and bob's ("guest") were stored with an extended TTL of 600 s.
    renewed = server.request(
        "POST", "/v1/renewals", {"ids": [metadata["grown"], metadata["guest"]]}
    )
    assert [result["ttl_s"] for result in renewed.body["results"].values()] == [600, 600]

    # The "guest" checkout shares a borrowed seat, and inherits it when that is checked in.
    assert server.pool()["in_use"] == 3
    assert server.checkin(metadata["loan"]).status < 300
    assert server.renews(metadata["guest"]) is True
    assert server.pool()["in_use"] == 3

    # The stored palserver.ini sets two aliases, ttl = 77, and an options file that excludes cy.
    assert server.checkout(user="cy").problem == "excluded"
    for alias in ("lic.example", "lic2.example"):
        assert server.checkout(headers={"Host": alias}).body["ttl_s"] == 77


@needs_linux("`service` prints the parsed flags only there")
def test_released_windows_service_command_with_settings_file_is_accepted(fixture_dir, server):
    """A Windows service that an earlier release installed with ``--config`` keeps that file.

    On Linux, ``service`` prints a systemd unit, which shows how the flags were parsed.
    """
    line = (
        (fixture_dir / "windows-service.txt").read_text().replace("/FOLDER", str(server.directory))
    )
    args = line.split()
    # [3:] skips "python -m palserver".
    assert args[3:7] == ["service", "--hosted", "--name=palserver", "--config"]
    result = run_installed_palserver(server, *args[3:], "--user=palserver")
    assert result.returncode == 0, result.stderr
    assert unit_command(result.stdout, "ExecStart")[3:] == ["run", *args[6:]]


@pytest.fixture
def seat_file(fixture_dir, tmp_path, monkeypatch):
    """The file of a borrowed seat whose application crashed while extending it.

    The home directory, identity and clock are set to those of its owner.
    """
    home = shutil.copytree(fixture_dir / "home", tmp_path / "home")
    for name, value in home_environment(home).items():
        monkeypatch.setenv(name, value)
    patch_borrower_identity(monkeypatch)
    set_clock(monkeypatch, read_metadata(fixture_dir / "single.json")[0]["wall_s"] + 60)
    (path,) = home.glob("palclient/borrowed/*.json")
    return path


def test_client_completes_borrow_extension_interrupted_in_release(seat_file, server):
    """The release crashed while extending a borrowed seat from one day to three.

    The server repeats its response only for the request ID and holder that the release saved.
    """
    server.start()
    with palclient.Client(server.servername, holder=BORROWER, timeout=TRIAD_TIMEOUT_S) as client:
        (before,) = client.borrowed()
        # A checkout makes the client resume the extension.
        client.checkout("F").checkin()
        wait_until(
            lambda: client.borrowed()[0].until != before.until, "the extension", TRIAD_TIMEOUT_S
        )
        (after,) = client.borrowed()
        assert (after.until - before.until).total_seconds() == pytest.approx(2 * DAY_S, abs=60)
        assert after.path == str(seat_file)
        assert after.problem == ""
        client.return_borrowed("F")
    assert server.pool()["in_use"] == 2  # held by other users
    assert not list(seat_file.parent.iterdir())


@needs_linux("flock")
def test_client_honors_released_lock_files_of_borrowed_seat(seat_file, server):
    """Applications of two versions on one computer must lock a borrowed seat the same way.

    The test holds the locks as an application running the earlier release would.
    """
    import fcntl

    def connect(holder):
        return palclient.Client(server.servername, holder=holder, timeout=0)

    # .lock marks the seat as in use, and names the group that may share it.
    with seat_file.with_suffix(".lock").open("rb") as use_lock:
        fcntl.flock(use_lock, fcntl.LOCK_SH)
        with connect(BORROWER) as client, client.checkout("F", offline="prefer") as lease:
            assert lease.is_borrowed
        other_user = palclient.Holder(user="other", host="pc1")
        with (
            connect(other_user) as client,
            pytest.raises(palclient.NoServerReachable, match="another application is using it"),
        ):
            client.checkout("F", offline="prefer")
    # .change marks the seat as being modified.
    with seat_file.with_suffix(".change").open("rb") as change_lock, connect(BORROWER) as client:
        fcntl.flock(change_lock, fcntl.LOCK_EX)
        with pytest.raises(palclient.ConfigError) as exc_info:
            client.return_borrowed("F")
        assert exc_info.value.reason == "loan-busy"


@pytest.fixture
def triad(fixture_dir, tmp_path):
    """An unstarted triad with the sample site's license and options, and no state."""
    with versioned_triad(
        tmp_path, CURRENT_SOURCE, read_metadata(fixture_dir / "triad.json")[1]
    ) as triad:
        triad.write_license("HEARTBEAT_INTERVAL=10", F=TERMS)
        for node in triad.nodes:
            (node.directory / f"{triad.vendor}.opt").write_text(OPTIONS)
        yield triad


def test_released_state_dirs_of_cloned_servers_count_history_once(fixture_dir, triad):
    """All three servers were cloned from one single server, so each has a copy of its history.

    They must also keep the etcd prefix in ``prefix.json``, which is not this vendor's default.
    """
    for node in triad.nodes:
        prefix_file = shutil.copytree(fixture_dir / node.role, node.state_dir) / "prefix.json"
        prefix_state = json.loads(prefix_file.read_text())
        prefix_file.write_text(json.dumps(prefix_state | {"servers": triad.servername.split(",")}))

    master = triad.start()
    assert report_checkouts_by_group(master) == read_metadata(fixture_dir / "triad.json")[0]["use"]
    assert all(key.startswith(prefix_state["prefix"]) for key in read_etcd_keys(triad)[0])

    # The event log has the release's election and idle check-in, plus the new election.
    assert [kind for kind, _ in read_events(master)].count("master") >= 2
    assert ("idle", "dee") in read_events(master)


@needs_linux("SIGSTOP")
def test_released_etcd_keys_restore_history_seats_and_health_warnings(fixture_dir, triad):
    """The current triad understands the keys that an earlier release wrote to etcd.

    They hold four seats in use, the usage history, and a server's health report. The servers were
    cloned from one single server, whose history must be counted only once.
    """
    metadata, _ = read_metadata(fixture_dir / "triad.json")
    write_etcd_keys(triad, load_etcd_fixture(triad, fixture_dir / "etcd.json"))
    master = triad.start()
    assert report_checkouts_by_group(master) == metadata["use"]
    assert triad.pool()["in_use"] == 4

    # Pause a standby, so that it does not overwrite the release's health report with its own.
    standby = next(node for node in triad.nodes if node is not master)
    standby.pause()
    health_report = {f"live/conditions/{standby.servername}": json.dumps(metadata["condition"])}

    def console_shows_warnings():
        """Publish the stored report; return whether the console shows the start of each warning."""
        write_etcd_keys(triad, health_report)
        page = ConsoleClient(master).get_text()
        return all(
            text.partition("`")[0].strip() in page for text in metadata["condition"]["warnings"]
        )

    wait_until(console_shows_warnings, "the console shows the warnings", TRIAD_TIMEOUT_S)
