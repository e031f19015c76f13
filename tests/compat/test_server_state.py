"""What palserver stored in a release opens whole. ``programs/store_server.py`` wrote it."""

import json
import shutil
import socket
import subprocess
import tempfile

import pytest

from tests.compat.stored_state import (
    command_of,
    read_facts,
    read_keys_for,
)
from tests.support.etcd.managed_triad import ManagedEtcdTriad, wait_until_healthy
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, assert_grants_preserved
from tests.support.processes.children import wait_until
from tests.support.processes.console import ConsoleClient
from tests.support.processes.released_servers import (
    VersionedServer,
    assert_sample_records_preserved,
    install_version,
    run_admin_command,
    run_installed_palserver,
    versioned_triad,
    write_etcd_keys,
)
from tests.support.processes.servers import DAY_S
from tests.support.releases import (
    CURRENT_SOURCE,
    DESKTOP_RELEASES,
    KEY_RELEASES,
    SERVER_RELEASES,
    STORED_FIXTURES_DIR,
    release_source,
)
from tests.support.systems import needs_linux

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(400)]


@pytest.fixture(params=SERVER_RELEASES)
def stored(request):
    """The folder with the files of a release."""
    return STORED_FIXTURES_DIR / request.param / "server"


def is_within(old, new):
    """Whether ``new`` has all of ``old``, and at most further members."""
    if isinstance(old, dict):
        return all(name in new and is_within(each, new[name]) for name, each in old.items())
    if isinstance(old, list):
        return len(old) == len(new) and all(map(is_within, old, new))
    return old == new


def test_a_single_server_continues_with_its_seats_queue_and_history(stored, tmp_path):
    """The second start reads what the first one left."""
    facts, clock_offset_s = read_facts(stored / "single.json")
    with VersionedServer(
        tmp_path, CURRENT_SOURCE, "--ttl=600", clock_offset_s=clock_offset_s
    ) as server:
        shutil.copytree(stored / "single", server.state_dir)
        report = json.loads(run_admin_command(server, "report", "--json"))
        assert is_within(facts["report"], report), report
        for _ in range(2):
            assert_sample_records_preserved(server.start(), facts)
        assert "backup" not in server.output, "seats.mark was not read"
        server.stop()
        users = json.loads(run_admin_command(server, "report", "--json"))["users"]
        assert [each["denials"] for each in users if each["user"] == "eve"] == [1]


since_the_console = pytest.mark.parametrize("stored", DESKTOP_RELEASES, indirect=True)


def restore(stored, server):
    """Give a single server the state folder of a release."""
    served = shutil.copytree(stored / "single", server.state_dir) / "licenses.json"
    paths = json.dumps(str(server.license_file))
    served.write_text(served.read_text().replace('"/FOLDER/license.dat"', paths))


@since_the_console
def test_a_single_server_keeps_its_events_and_password_and_misses_its_options(stored, tmp_path):
    """An unfit file in the folder stops a start, unless ``licenses.json`` names the served ones."""
    facts, clock_offset_s = read_facts(stored / "single.json")
    with VersionedServer(
        tmp_path, CURRENT_SOURCE, "--ttl=600", clock_offset_s=clock_offset_s
    ) as server:
        restore(stored, server)
        assert is_within(facts["events"], json.loads(run_admin_command(server, "events", "--json")))
        (tmp_path / "stray.lic").write_text("FEATURE half\n")
        server.command[server.command.index(server.license_file)] = tmp_path
        admin = ConsoleClient(server.start())
        admin.log_in()
        assert "eve" in admin.get_text("/console/events")
        assert {each["kind"] for each in server.status()["warnings"]} == {"files", "options"}


@since_the_console
def test_a_start_before_the_last_run_of_a_release_is_doubted(stored, tmp_path):
    """``clock.json`` has the time of that run."""
    _, clock_offset_s = read_facts(stored / "single.json")
    with VersionedServer(tmp_path, CURRENT_SOURCE, clock_offset_s=clock_offset_s - 7200) as server:
        server.state_dir.mkdir()
        shutil.copy(stored / "single" / "clock.json", server.state_dir)
        server.start()
        wait_until(lambda: "clock" in server.warnings(), "a warning", TRIAD_TIMEOUT_S)


@since_the_console
def test_an_order_with_an_add_on_is_served_to_those_with_an_access_key(stored, tmp_path):
    """Each line that was a key still is one."""
    with VersionedServer(
        tmp_path, CURRENT_SOURCE, "--access-keys", stored / "access-keys.txt"
    ) as server:
        for name, path in (
            ("order.lic", server.license_file),
            ("add-on.lic", tmp_path / "more.lic"),
        ):
            text = (stored.parent / "user" / name).read_text()
            path.write_text(text.replace(" 27000", f" {server.port}"))
        server.command[server.command.index(server.license_file)] = tmp_path
        assert server.start().checkout().status == 401
        for count, key in ((4, "0123456789abcdef"), (1, ";second+key/of=16,signs")):
            assert (
                server.checkout(count=count, headers={"Authorization": f"Bearer {key}"}).status
                == 201
            )


def test_a_server_of_0_3_0_counts_a_shared_seat_that_has_become_a_loan(tmp_path):
    """As after a downgrade. The seat is free only when the loan and the other window have left."""
    with VersionedServer(tmp_path, CURRENT_SOURCE, "--ttl=600") as server:
        head = server.license_file.read_text().partition("FEATURE")[0]
        terms = f"{server.vendor} 1.0 permanent 1 BORROW DUP_GROUP=U SIGN=0123ABCD"
        server.license_file.write_text(f"{head}FEATURE F {terms}\nFEATURE G {terms}\n")
        server.start()
        leaving = {}
        # In F the first window borrows, and the loan ends first. In G both are the other way round.
        for feature, order in (("F", 1), ("G", -1)):
            held, stays = [server.checkout(feature=feature).body["id"] for _ in range(2)][::order]
            loan = server.checkout(feature=feature, for_s=DAY_S, replaces=held).body
            assert loan["replaced"] == held
            leaving[feature] = [loan["id"], stays][::order], stays
        install_version(release_source("3c9e8fe3"), server)
        assert "0.3.0" in server.start().status()["software"]
        for feature, (ids, stays) in leaving.items():
            for each in ids:
                assert server.renews(stays) == (feature == "F" or each == stays)
                assert server.pool(feature)["in_use"] == 1
                for asked in ({"user": "bob"}, {"host": "desk"}):
                    assert server.checkout(feature=feature, **asked).problem == "seats-taken"
                if each == ids[0]:
                    again = server.checkout(feature=feature, for_s=DAY_S, replaces=stays)
                    assert again.problem == "seats-taken"
                server.checkin(each)
            assert server.checkout(user="bob", feature=feature).status == 201


@pytest.mark.parametrize("kept", ["etcd", "triad.db"])
def test_a_triad_continues_with_its_seats_and_queue(stored, kept, tmp_path):
    """Either of the two has the whole table."""
    facts, clock_offset_s = read_facts(stored / "triad.json")
    with versioned_triad(tmp_path, CURRENT_SOURCE, clock_offset_s) as triad:
        if kept == "etcd":
            write_etcd_keys(triad, read_keys_for(triad, stored / "etcd.json"))
        else:
            shutil.copytree(stored / "triad", triad.primary.state_dir)
        triad.start()
        assert_sample_records_preserved(triad, facts)
        if kept == "etcd" and stored.parent.name in DESKTOP_RELEASES:
            users = json.loads(run_admin_command(triad.primary, "report", "--json"))["users"]
            assert "eve" in {each["user"] for each in users}, "the keys history/ were not read"


@needs_linux("several loopback addresses")
@pytest.mark.parametrize("commit", [each for each in DESKTOP_RELEASES if each not in KEY_RELEASES])
def test_the_folder_of_a_member_of_etcd_is_used_again(commit, tmp_path):
    """The release writes it now, since it has this test's addresses and this etcd's format.

    ``test_keyed_triad.py`` does the same for the later releases.
    """
    with ManagedEtcdTriad(tmp_path) as triad:
        for node in triad.nodes:
            node.environment |= {"PYTHONPATH": str(release_source(commit).directory)}
        triad.start()
        wait_until_healthy(triad)
        grant = triad.checkout().body
        for node in triad.nodes:
            node.stop()
            del node.environment["PYTHONPATH"]
            for copy in node.state_dir.glob("triad.db*"):
                copy.unlink()
        triad.start()
        assert_grants_preserved(triad, grant)


@needs_linux("systemd")
def test_an_installed_unit_starts_and_reloads_the_server(stored, tmp_path):
    """The test does what systemd does for ``Type=notify``."""
    unit = (stored / "palserver.service").read_text().replace("/FOLDER", str(tmp_path))
    (tmp_path / "a.opt").write_text("")
    with (
        VersionedServer(tmp_path, CURRENT_SOURCE) as server,
        tempfile.TemporaryDirectory() as short,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager,
    ):
        manager.bind(f"{short}/notify")
        manager.settimeout(TRIAD_TIMEOUT_S)
        server.command = command_of(unit, "ExecStart")
        server.environment["NOTIFY_SOCKET"] = manager.getsockname()
        server.start()
        assert b"READY=1" in manager.recv(1024)
        assert server.checkout(headers={"Host": "lic.example"}).body["ttl_s"] == 77
        (tmp_path / "a.opt").write_text("EXCLUDE F USER bob\n")
        reload = command_of(unit, "ExecReload")
        subprocess.run(
            reload,
            env=CURRENT_SOURCE.env(),
            capture_output=True,
            timeout=TRIAD_TIMEOUT_S,
            check=True,
        )
        assert server.checkout(user="bob").status == 403
        server.stop()
        assert server.process.returncode == 0


@needs_linux("there `service` prints what the flags mean")
def test_the_command_of_an_installed_windows_service_is_understood(stored, tmp_path):
    """It has each flag of the release, and ``--hosted``."""
    words = (stored / "windows-service.txt").read_text().split()
    assert words[:6] == ["PYTHON", "-m", "palserver", "service", "--hosted", "--name=palserver"]
    done = run_installed_palserver(
        VersionedServer(tmp_path, CURRENT_SOURCE), *words[3:], "--user=palserver"
    )
    assert done.returncode == 0, done.stderr
    run = " ".join(command_of(done.stdout, "ExecStart")) + " "
    for flag, value in zip(words[6::2], words[7::2], strict=True):
        assert f" {flag} {value} " in run
