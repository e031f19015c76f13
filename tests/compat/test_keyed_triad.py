"""A release's triad whose license keys open etcd. ``programs/store_keyed_triad.py`` stored it."""

import json
import shutil
import ssl

import httpx
import pytest

from palclient.cli import main
from tests.compat.stored_state import command_of
from tests.support.etcd.cluster import ETCD, ETCD_SEARCH_PATH
from tests.support.etcd.keyed_triad import PUBLISHER_KEY, ServerKeyTriad
from tests.support.etcd.managed_triad import wait_until_healthy
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, assert_grants_preserved
from tests.support.processes.released_servers import install_version, run_installed_palserver
from tests.support.releases import CURRENT_SOURCE, KEY_RELEASES, STORED_FIXTURES_DIR, release_source
from tests.support.systems import needs_linux

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(400)]

NAMES = ("lic1", "lic2", "lic3")
needs_addresses = needs_linux("several loopback addresses")


@pytest.fixture(params=KEY_RELEASES)
def stored(request):
    """The folder with a folder for each machine."""
    return STORED_FIXTURES_DIR / request.param / "keyed"


@pytest.fixture
def triad(stored, tmp_path):
    """Three machines with the stored keys, not started yet. The third has the stored choice."""
    with ServerKeyTriad(tmp_path) as made:
        for node, name in zip(made.nodes, NAMES, strict=True):
            shutil.copy(stored / name / "server.pem", node.directory)
            made.run_init(node)
        made.write_license()
        node.state_dir.mkdir()
        shutil.copy(stored / "lic3/etcd.json", node.state_dir)
        yield made


def opens(triad, node, folder):
    """Whether a member and the holder of the certificates in a folder accept each other."""
    tls = ssl.create_default_context(cafile=folder / "anchors.pem")
    tls.load_cert_chain(folder / "member.pem")
    url = f"https://{node.host}:{triad.etcd_port}/v3/kv/range"
    answer = httpx.post(
        url, json={"key": "AA=="}, verify=tls, trust_env=False, timeout=TRIAD_TIMEOUT_S
    )
    return answer.is_success


@needs_addresses
def test_members_of_both_versions_accept_each_others_certificates(stored, triad):
    """Only one server of each version runs, so no seat is stored unless their members talk.

    The new server is started by the release's unit, which has no ``--with-etcd``.
    """
    old, _, new = triad.nodes
    old.environment["PYTHONPATH"] = str(release_source(stored.parent.name).directory)
    old.environment["PYTHONSAFEPATH"] = "1"
    unit = (stored / "lic3/palserver.service").read_text().replace("/FOLDER", str(new.directory))
    new.command = command_of(unit.replace(" ETCD", f" {ETCD}"), "ExecStart")
    triad.start(old, new)
    assert old.status()["software"] != new.status()["software"]
    grant = triad.checkout().body
    assert opens(triad, old, new.state_dir / "etcd")
    assert opens(triad, new, old.state_dir / "etcd")
    assert opens(triad, new, stored / "lic3")

    # The old machine is upgraded, and the third joins. Only etcd has the seat.
    for node in (old, new):
        node.stop()
        for copy in node.state_dir.glob("triad.db*"):
            copy.unlink()
    del old.environment["PYTHONPATH"]
    triad.start()
    wait_until_healthy(triad)
    assert_grants_preserved(triad, grant)


@needs_addresses
def test_the_stored_choice_of_etcd_is_obeyed(stored, triad):
    """The seats and no member suggest another etcd. Only ``etcd.json`` says that there was none."""
    node = triad.nodes[2]
    install_version(CURRENT_SOURCE, node)
    node.environment["PATH"] = ETCD_SEARCH_PATH
    shutil.copy(stored.parent / "server/triad/triad.db", node.state_dir)
    done = run_installed_palserver(node, "check", "--config", node.ini)
    assert done.returncode == 0, done.stderr

    (node.state_dir / "triad.db").unlink()
    shutil.copy(stored.parent / "server/triad/etcd.json", node.state_dir)
    done = run_installed_palserver(node, "check", "--config", node.ini)
    assert done.returncode == 2, done.stderr
    assert "an external etcd" in done.stderr, done.stderr


@needs_addresses
def test_the_command_of_a_windows_service_without_a_flag_for_etcd_is_understood(stored, triad):
    """It names only the settings file."""
    node = triad.nodes[2]
    install_version(CURRENT_SOURCE, node)
    node.environment["PATH"] = ETCD_SEARCH_PATH
    line = (stored / "lic3/windows-service.txt").read_text().replace("/FOLDER", str(node.directory))
    done = run_installed_palserver(node, *line.split()[3:], "--user=palserver")
    assert done.returncode == 0, done.stderr
    run = ["run", "--config", str(node.ini), "--etcd-program", ETCD]
    assert command_of(done.stdout, "ExecStart")[3:] == run


def test_the_requests_of_three_hosts_get_one_license(stored, tmp_path):
    """Each SERVER line has the key of its request."""
    paths = [stored / name / f"request-{name}.json" for name in NAMES]
    PUBLISHER_KEY.save(key := tmp_path / "publisher.pem")
    flags = [f"--request={path}" for path in paths]
    options = [*flags, "--sign", str(key), "--vendor=v", "--feature=F=1"]
    assert main(["license", "new", str(tmp_path / "a.lic"), *options]) == 0
    for name, path in zip(NAMES, paths, strict=True):
        asked = json.loads(path.read_text())
        line = f"SERVER {name} {asked['hostid']} 27001 KEY={asked['key']}"
        assert line in (tmp_path / "a.lic").read_text()
