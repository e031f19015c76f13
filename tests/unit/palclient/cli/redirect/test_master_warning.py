"""Which values omit a master that this computer only reaches through a relay."""

import socket

import pytest

from palclient.cli.redirect.master_warning import warn_about_omitted_master
from palclient.core.flow import FailureKind
from palclient.formats.servername import parse_servername
from palclient.models import NodeStatus, Role, TriadStatus

STANDBY_ADDRESSES = {"192.0.2.2", "192.0.2.3"}
DNS = {
    "elm": ["192.0.2.1"],
    "alias": ["192.0.2.1"],
    "192.0.2.1": ["192.0.2.1"],
    "oak": ["192.0.2.2", "2001:db8::2"],
    "ash": ["192.0.2.3"],
    "retired": ["192.0.2.9"],
    "standbys": ["192.0.2.2", "192.0.2.3"],
    "pool": ["192.0.2.1", "192.0.2.2", "192.0.2.3"],
}


@pytest.fixture(autouse=True)
def _stub_dns(monkeypatch):
    def getaddrinfo(host, *_args, **_kwargs):
        if host not in DNS:
            raise socket.gaierror
        return [(0, 0, 0, "", (address, 0)) for address in DNS[host]]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


def make_status(endpoint, master):
    if endpoint.host not in DNS:
        outcome = FailureKind.NAME_UNKNOWN.value
        return NodeStatus(endpoint=endpoint, state="unreachable", outcome=outcome)
    if STANDBY_ADDRESSES.isdisjoint(DNS[endpoint.host]):
        return NodeStatus(endpoint=endpoint, state="unreachable")
    triad = "1@oak", master, "1@ash"
    return NodeStatus(endpoint=endpoint, state="standby", master=Role.SECONDARY, triad=triad)


def list_warnings(value, master):
    servername = parse_servername(value)
    nodes = tuple(make_status(endpoint, master) for endpoint in servername.endpoints)
    status = TriadStatus(nodes=nodes, master=next(node for node in nodes if node.reachable))
    return list(warn_about_omitted_master(servername, status))


@pytest.mark.parametrize("master", ["1@elm", "1@elm.internal"])
@pytest.mark.parametrize("value", ["1@oak", "@ash", "1@oak,2@elm,1@ash", "1@oak,1@el,1@ash"])
def test_lone_standby_or_mistyped_master_causes_warning(value, master):
    [warning] = list_warnings(value, master)
    assert warning.endswith(f"1@oak,{master},1@ash")


@pytest.mark.parametrize("value", ["1@standbys", "1@oak,1@retired,1@ash"])
def test_names_without_masters_address_cause_warning(value):
    assert list_warnings(value, "1@elm")


@pytest.mark.parametrize("master", ["1@elm", "1@elm.internal"])
@pytest.mark.parametrize("entry", ["1@elm", "@elm", "1@alias", "1@192.0.2.1", "1@ELM.internal"])
def test_listed_but_unreachable_master_causes_no_warning(entry, master):
    assert list_warnings(f"{entry},1@oak,1@ash", master) == []


@pytest.mark.parametrize("master", ["1@elm", "1@elm.internal"])
def test_shared_name_causes_no_warning(master):
    assert list_warnings("1@pool", master) == []


@pytest.mark.parametrize("master", ["", "1@a b"])
def test_unusable_name_of_master_is_not_an_error(master):
    assert list_warnings("1@oak", master) == []
