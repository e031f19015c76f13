"""What a site has stored since 0.4.0 opens whole. ``programs/store_site.py`` wrote it."""

import json
import shutil

import pytest

import palclient
from tests.compat.internals import be_borrower, set_clock
from tests.compat.sites import OPTIONS, TERMS, sign_anew, use_by_group
from tests.compat.stored_state import command_of, read_facts, read_keys_for
from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.processes.children import wait_until
from tests.support.processes.console import ConsoleClient
from tests.support.processes.released_servers import (
    VersionedServer,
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
        each for each in SETTINGS_FILE_RELEASES if (STORED_FIXTURES_DIR / each / "site").exists()
    ],
)
def stored(request):
    """The folder with the files of a release. One that changed none of their formats has none."""
    return STORED_FIXTURES_DIR / request.param / "site"


def read_use(node):
    """Return the checkouts of each group."""
    return use_by_group(json.loads(run_admin_command(node, "report", "--by-group", "--json")))


def read_kinds(node):
    """Return the kind and the user of each event."""
    events = json.loads(run_admin_command(node, "events", "--json"))["events"]
    return [(each["kind"], each["user"]) for each in events]


@pytest.fixture
def server(stored, tmp_path):
    """The site's single server with its files, not started yet. Its license has another signer."""
    _, clock_offset_s = read_facts(stored / "single.json")
    with VersionedServer(
        tmp_path / "server", CURRENT_SOURCE, clock_offset_s=clock_offset_s
    ) as server:
        shutil.copytree(stored / "single", server.state_dir)
        for name in ("palserver.ini", "site.opt"):
            shutil.copy(stored / name, server.directory)
        sign_anew(server)
        yield server


@needs_linux("systemd")
def test_a_unit_with_a_settings_file_continues_with_all_that_the_server_knew(stored, server):
    """The history by group, the events, the seats, and the two warnings that outlast a restart."""
    facts, _ = read_facts(stored / "single.json")
    assert read_use(server) == facts["use"]
    assert {("idle", "dee"), ("loan", "bob")} <= set(read_kinds(server))
    unit = (stored / "palserver.service").read_text().replace("/FOLDER", str(server.directory))
    server.command[2:] = command_of(unit, "ExecStart")[3:]
    server.start()
    for words in ("1 current holder of F would be denied", "no longer signed with the same"):
        wait_until(lambda words=words: words in server.warnings(), words, TRIAD_TIMEOUT_S)

    renewed = server.request("POST", "/v1/renewals", {"ids": [facts["grown"], facts["guest"]]})
    assert [each["ttl_s"] for each in renewed.body["results"].values()] == [600, 600]
    # The guest has no seat of its own, and inherits the seat of the loan.
    assert server.pool()["in_use"] == 3
    assert server.checkin(facts["loan"]).status < 300
    assert server.renews(facts["guest"]) is True
    assert server.pool()["in_use"] == 3

    assert server.checkout(user="cy").problem == "excluded"
    for alias in ("lic.example", "lic2.example"):
        assert server.checkout(headers={"Host": alias}).body["ttl_s"] == 77


@needs_linux("there `service` prints what the flags mean")
def test_the_command_of_a_windows_service_with_a_settings_file_is_understood(stored, server):
    """It names the file and the state folder."""
    line = (stored / "windows-service.txt").read_text().replace("/FOLDER", str(server.directory))
    words = line.split()
    assert words[3:7] == ["service", "--hosted", "--name=palserver", "--config"]
    done = run_installed_palserver(server, *words[3:], "--user=palserver")
    assert done.returncode == 0, done.stderr
    assert command_of(done.stdout, "ExecStart")[3:] == ["run", *words[6:]]


@pytest.fixture
def loan(stored, tmp_path, monkeypatch):
    """Become the user whose program died while it extended its loan. Return the loan's file."""
    folder = shutil.copytree(stored / "home", tmp_path / "home")
    for name, value in home_environment(folder).items():
        monkeypatch.setenv(name, value)
    be_borrower(monkeypatch)
    set_clock(monkeypatch, read_facts(stored / "single.json")[0]["wall_s"] + 60)
    (path,) = folder.glob("palclient/borrowed/*.json")
    return path


def test_the_notes_of_a_loan_settle_its_extension(loan, server):
    """The server repeats its answer only for the id and the holder in the notes."""
    server.start()
    with palclient.Client(server.servername, holder=BORROWER, timeout=TRIAD_TIMEOUT_S) as client:
        (before,) = client.borrowed()
        client.checkout("F").checkin()
        wait_until(
            lambda: client.borrowed()[0].until != before.until, "it is settled", TRIAD_TIMEOUT_S
        )
        (after,) = client.borrowed()
        assert (after.until - before.until).total_seconds() == pytest.approx(2 * DAY_S, abs=60)
        assert after.path == str(loan)
        assert after.problem == ""
        client.return_borrowed("F")
    assert server.pool()["in_use"] == 2
    assert not list(loan.parent.iterdir())


@needs_linux("flock")
def test_the_locks_of_a_loan_are_obeyed(loan, server):
    """The test holds them as a program of the release does. ``.lock`` names its group."""
    import fcntl

    def connect(holder):
        return palclient.Client(server.servername, holder=holder, timeout=0)

    with loan.with_suffix(".lock").open("rb") as use:
        fcntl.flock(use, fcntl.LOCK_SH)
        with connect(BORROWER) as client, client.checkout("F", offline="prefer") as lease:
            assert lease.is_borrowed
        stranger = palclient.Holder(user="other", host="pc1")
        with (
            connect(stranger) as client,
            pytest.raises(palclient.NoServerReachable, match="another application is using it"),
        ):
            client.checkout("F", offline="prefer")
    with loan.with_suffix(".change").open("rb") as change, connect(BORROWER) as client:
        fcntl.flock(change, fcntl.LOCK_EX)
        with pytest.raises(palclient.ConfigError) as refused:
            client.return_borrowed("F")
        assert refused.value.reason == "loan-busy"


@pytest.fixture
def triad(stored, tmp_path):
    """The site's triad with empty state folders, not started yet."""
    with versioned_triad(tmp_path, CURRENT_SOURCE, read_facts(stored / "triad.json")[1]) as triad:
        triad.write_license("HEARTBEAT_INTERVAL=10", F=TERMS)
        for node in triad.nodes:
            (node.directory / f"{triad.vendor}.opt").write_text(OPTIONS)
        yield triad


def test_the_folders_of_a_triad_of_clones_count_their_past_once(stored, triad):
    """They also name the place in etcd, which is not that of this license's vendor."""
    for node in triad.nodes:
        memory = shutil.copytree(stored / node.role, node.state_dir) / "prefix.json"
        members = json.loads(memory.read_text())
        memory.write_text(json.dumps(members | {"servers": triad.servername.split(",")}))
    master = triad.start()
    assert read_use(master) == read_facts(stored / "triad.json")[0]["use"]
    assert all(key.startswith(members["prefix"]) for key in read_etcd_keys(triad)[0])
    assert [kind for kind, _ in read_kinds(master)].count("master") >= 2
    assert ("idle", "dee") in read_kinds(master)


@needs_linux("SIGSTOP")
def test_the_keys_of_a_triad_of_clones_count_their_past_once(stored, triad):
    """The condition is that of a server that is paused, so that it does not write its own."""
    facts, _ = read_facts(stored / "triad.json")
    write_etcd_keys(triad, read_keys_for(triad, stored / "etcd.json"))
    master = triad.start()
    assert read_use(master) == facts["use"]
    assert triad.pool()["in_use"] == 4
    standby = next(node for node in triad.nodes if node is not master)
    standby.pause()
    told = {f"live/conditions/{standby.servername}": json.dumps(facts["condition"])}

    def is_shown():
        write_etcd_keys(triad, told)
        page = ConsoleClient(master).get_text()
        return all(
            text.partition("`")[0].strip() in page for text in facts["condition"]["warnings"]
        )

    wait_until(is_shown, "the console shows the warnings", TRIAD_TIMEOUT_S)
