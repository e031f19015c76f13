"""What a release's ``served.json``, ``servers.json``, ``waits.json`` and ``has_vote`` cause today.

Their readers treat an unreadable file or a missing field as absent, so only behavior shows a break.
"""

import json
import shutil

import pytest

from palserver.config.split_brain import status_probe
from palserver.config.split_brain.startup_gate import RESTART_GRACE_S
from palserver.triad.election.roster import PublishedServerInfo
from tests.simulation.etcd_triad.triad_control import advance, running_triad, start_server
from tests.support.releases import PREVIOUS_SERVER_RELEASES, STORED_FIXTURES_DIR
from tests.support.simulated.server import SimulatedServer

since_0_7_0 = pytest.mark.parametrize("stored", PREVIOUS_SERVER_RELEASES[1:], indirect=True)


@pytest.fixture(params=PREVIOUS_SERVER_RELEASES)
def stored(request):
    return STORED_FIXTURES_DIR / request.param / "former"


@pytest.fixture
def site(stored, tmp_path, monkeypatch, request):
    """A stored server, not started yet. Its former servers respond with ``site.statuses``."""

    async def ask(addresses, **_):
        asked = [each for each in site.statuses if each["node"] in addresses]
        return [status_probe.parse_status(each["node"], each) for each in asked]

    monkeypatch.setattr(status_probe, "probe_servers", ask)
    hostids = ["INTERNET=127.0.0.2"]
    monkeypatch.setattr("palserver.config.files.loader.get_local_hostids", lambda _: hostids)
    with SimulatedServer(tmp_path) as site:
        shutil.copytree(stored / request.param, tmp_path, dirs_exist_ok=True)
        site.statuses = json.loads((tmp_path / "statuses.json").read_text())
        yield site


@pytest.mark.parametrize("site", ["moved-waiting", "shrunk-waiting"], indirect=True)
def test_a_server_that_has_only_waited_continues_to_wait(site):
    for _ in range(2):
        site.stop()
        assert site.start().checkout("a") == "no-quorum"
        assert site.statuses[0]["node"] in site.last_response["detail"]
        assert site.node.yields_to == [each["node"] for each in site.statuses]
    site.statuses = []
    site.advance(RESTART_GRACE_S)
    site.run(site.admin.previous_servers.poll())
    site.advance(0.25)
    assert site.checkout("a") == 201


@pytest.mark.parametrize("site", ["moved-served", "shrunk-served"], indirect=True)
def test_a_server_that_has_served_only_warns(site):
    for name in "ab":
        site.stop()
        assert site.start().checkout(name) == 201
        [warning] = site.warnings("triad")
        assert site.statuses[0]["node"] in warning
        assert "granted twice" in warning


@pytest.mark.parametrize("site", ["moved-served"], indirect=True)
def test_servers_json_alone_does_not_end_the_wait(site):
    (site.settings.state_dir / "served.json").unlink()
    (site.settings.state_dir / "waits.json").unlink(missing_ok=True)
    assert site.start().checkout("a") == "no-quorum"


@since_0_7_0
@pytest.mark.parametrize("site", ["moved-served"], indirect=True)
def test_waits_json_records_that_the_wait_has_ended(site):
    (site.settings.state_dir / "served.json").unlink()
    assert site.start().checkout("a") == 201


@since_0_7_0
@pytest.mark.parametrize("site", ["moved-dismissed"], indirect=True)
def test_a_dismissed_warning_stays_dismissed(site):
    assert site.start().checkout("a") == 201
    assert site.warnings("triad") == []


@since_0_7_0
def test_the_host_id_is_read_from_a_single_servers_status(stored):
    (status,) = json.loads((stored / "moved-served" / "statuses.json").read_text())
    assert status_probe.parse_status(status["node"], status).hostid == "ANY"


@pytest.mark.parametrize("site", ["shrunk-served"], indirect=True)
def test_the_term_exceeds_the_stored_term_of_former_servers(site):
    term = site.statuses[0]["term"]
    site.statuses = []
    assert site.start().node.common_response_fields()["term"] > term


@pytest.mark.parametrize("site", ["moved-served"], indirect=True)
def test_a_start_warns_of_dropping_a_feature_that_was_in_use(site):
    site.license.write_text(site.license.read_text().partition("FEATURE G")[0])
    assert "Applications would lose G" in " ".join(site.start().warnings("files"))


@pytest.mark.parametrize("has_vote, secondary_serves", [("false", True), ("true", False)])
def test_a_master_yields_only_to_a_primary_that_has_a_vote(
    stored, monkeypatch, has_vote, secondary_serves
):
    presence = (stored / f"has-vote-{has_vote}.json").read_text()
    encode = PublishedServerInfo.encode
    with running_triad(primary_is_master=True) as history:
        primary, secondary, _ = history.nodes
        own = primary.node.store.local
        for old, new in zip(json.loads(presence)["servers"], own.servers, strict=True):
            presence = presence.replace(old, new)
        primary.stop()
        advance(history, 2)
        assert secondary.may_serve
        monkeypatch.setattr(
            PublishedServerInfo,
            "encode",
            lambda e: presence.encode() if e.server == own.server else encode(e),
        )
        start_server(primary)
        advance(history, 5)
        assert secondary.may_serve is secondary_serves
