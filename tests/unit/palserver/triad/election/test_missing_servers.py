"""How the responses of a server that is missing from etcd are classified. No sockets."""

import asyncio
import json

import httpx
import pytest

from palclient.licenses.file.server_lines import ServerLine
from palserver.config.split_brain import status_probe
from palserver.model.addresses import DEFAULT_PORTS
from palserver.triad.election import missing_servers
from palserver.triad.election.missing_servers import MAX_PLAUSIBLE_TERM, MissingServerProber

PORT = DEFAULT_PORTS[1]
NAME = f"{PORT}@lic1"
STATUS = {"node": NAME, "triad": [NAME], "cluster": "own", "term": 7, "quorum": True}
STATUS |= {"state": "master", "master": "primary", "incarnation": 1, "failover_s": 0}
METRIC = "palserver_license_expiry_timestamp_seconds"


@pytest.fixture
def pages(monkeypatch):
    """The body or the error status of each path on a standalone server that has feature F."""
    pages = {
        "/v1/usage": '{"features": [{"feature": "F"}]}',
        "/metrics": f'{METRIC}{{feature="F"}} +Inf\n',
    }

    async def fetch(url, path):
        if url.port != PORT:
            raise ConnectionRefusedError
        if isinstance(pages[path], int):
            httpx.Response(pages[path], request=httpx.Request("GET", url)).raise_for_status()
        return pages[path].encode()

    monkeypatch.setattr(status_probe, "fetch_unverified", fetch)
    monkeypatch.setattr(missing_servers, "fetch_unverified", fetch)
    monkeypatch.setattr(missing_servers, "PROBE_TIMEOUT_S", None)
    return pages


def probe(pages, prober=None, *, port=PORT, feature="F", **status):
    """Probe server "a" but not "b", with these changes to its status. Return the prober."""
    pages["/v1/status"] = json.dumps(STATUS | status)
    prober = prober or MissingServerProber()
    prober.server_lines = dict.fromkeys("ab", ServerLine(host="lic1", hostid="0000000a", port=port))
    prober.features = [feature]
    asyncio.run(prober.probe(["a"], "triad"))
    return prober


def test_standalone_server_blocks_elections_until_it_has_triad_license(pages):
    prober = probe(pages)
    assert prober.standalone_tracker.servers == {"a": NAME}
    assert prober.standalone_cluster_and_term == ("own", 7)
    assert f"http://lic1:{PORT}" in prober.response_summaries["a"]
    probe(pages, prober, triad=[NAME, "b", "c"])
    assert prober.standalone_tracker.servers == {}


def test_probed_server_is_running_only_if_it_responds_as_member_of_triad(pages):
    prober = probe(pages, port=PORT + 1)
    assert prober.is_running == {"a": False}
    assert probe(pages, prober).is_running == {"a": False}
    assert probe(pages, prober, triad=[NAME, "b", "c"]).is_running == {"a": True}


@pytest.mark.parametrize("term, expected", [(0, set()), (1, {"a"})])
def test_server_is_previous_master_from_its_first_term(pages, term, expected):
    assert probe(pages, term=term).previous_masters == expected


@pytest.mark.parametrize("term, expected", [(6, 7), (8, 8), (MAX_PLAUSIBLE_TERM + 1, 7)])
def test_highest_plausible_term_is_remembered(pages, term, expected):
    assert probe(pages, probe(pages), term=term).max_standalone_term == expected


@pytest.mark.parametrize(
    "metrics, expected",
    [
        ("", {"a"}),
        (f'{METRIC}{{feature="F"}} 1\n', set()),
        (f'{METRIC}{{feature="G"}} +Inf\n', set()),
    ],
)
def test_server_counts_unless_metrics_show_that_it_cannot_grant_same_seats(
    pages, metrics, expected
):
    pages["/metrics"] = metrics
    assert probe(pages).serving_standalone == expected


@pytest.mark.parametrize(
    "usage_error, changes, is_found",
    [
        (None, {}, True),
        (None, {"feature": "G"}, False),
        (401, {}, True),
        (401, {"feature": "G"}, False),
        (503, {}, False),
        (503, {"quorum": False}, True),
        (503, {"quorum": False, "triad": [NAME, "b", "c"]}, False),
    ],
)
def test_server_on_default_port_is_recognized_by_its_features(
    pages, usage_error, changes, is_found
):
    if usage_error:
        pages["/v1/usage"] = usage_error
    assert bool(probe(pages, port=None, **changes).previous_masters) is is_found


def test_explicit_port_identifies_server_whatever_its_features(pages):
    assert probe(pages, feature="G").previous_masters == {"a"}
    assert probe(pages, port=PORT + 1).previous_masters == set()


def test_suspended_or_unrelated_server_blocks_nothing(pages):
    prober = probe(pages, quorum=False)
    assert (prober.suspended_standalone, prober.unrelated) == ({"a"}, set())
    probe(pages, prober, hostid="0000000b")
    assert (prober.suspended_standalone, prober.unrelated) == (set(), {"a"})
    assert (prober.standalone_tracker.servers, prober.max_standalone_term) == ({}, 0)
