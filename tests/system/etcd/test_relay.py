"""Applications and commands on a machine that reaches a standby, but not the master."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from itertools import permutations

import pytest

from palclient import AsyncClient, Client, MasterChanged, SeatsTaken
from palclient.cli.exit_codes import ExitCode
from tests.support.etcd.relay_triad import (
    ACCESS_KEY,
    DNS_NAME,
    RelayRequester,
    read_metric,
    replace_text,
)
from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.processes.children import PythonProcess, wait_until
from tests.support.processes.console import ConsoleClient
from tests.support.processes.server_tls import wait_for_renewal
from tests.support.stubs.dns import stub_dns_name
from tests.support.systems import needs_linux

pytestmark = needs_linux("several loopback addresses")

RELAY_WARNING = "are being relayed by a standby"


@pytest.fixture
def triad(relay_triad):
    return relay_triad


@pytest.fixture(params=["three_entries", "one_entry", "one_name"])
def hosts(request, triad, monkeypatch):
    """The hosts in the SERVERNAME of a client that reaches one standby."""
    blocked = triad.closed_hosts
    stub_dns_name(monkeypatch, DNS_NAME, [*blocked, triad.secondary.host])
    return {
        "three_entries": [*blocked, triad.tertiary.host],
        "one_entry": [triad.secondary.host],
        "one_name": [DNS_NAME],
    }[request.param]


def wait_for_queue(triad):
    wait_until(lambda: triad.pool()["queued"] == 1, "the checkout is queued")


def test_client_is_served_through_standby(triad, hosts):
    with triad.make_client(*hosts) as client, ThreadPoolExecutor() as pool:
        with client.checkout("F", timeout=0) as lease:
            with pytest.raises(SeatsTaken):
                client.checkout("F")
            with pytest.raises(SeatsTaken, match=r"Timed out waiting .* 1 of 1 seats"):
                client.checkout("F", wait=0.1)
            wait_until(lambda: not triad.pool()["queued"], "the wait is canceled")
            queued = pool.submit(client.checkout, "F", wait=TRIAD_TIMEOUT_S)
            wait_for_queue(triad)
            wait_for_renewal(client)
            assert client.usage()[0].in_use == 1
            assert lease.master.host == hosts[0]
        queued.result().checkin()
        client.borrow("F", for_s=3600)
        assert len(triad.pool()["lingering"]) == 1
        client.return_borrowed("F")
        assert client.status(timeout=15).master.endpoint.host == hosts[-1]
    assert triad.pool()["in_use"] == 0


def test_relayed_lease_follows_corrected_servername(triad, tmp_path):
    ini = tmp_path / "palclient.ini"
    outdated = triad.list_hosts(triad.closed_hosts[0], *triad.hosts[1:])
    ini.write_text(f"[License]\nSERVERNAME={outdated}\n")
    options = {"tls": triad.ca_file, "access_key": ACCESS_KEY, "timeout": TRIAD_TIMEOUT_S}
    with Client(ini=ini, **options) as client, client.checkout("F") as lease:
        grant = lease.grant
        replace_text(ini, triad.closed_hosts[0], triad.primary.host)
        wait_until(lambda: getattr(lease.master, "host", "") == triad.primary.host, "the move", 60)
        assert lease.grant == grant
    assert triad.pool()["in_use"] == 0


def test_async_client_is_served_through_standby(triad, hosts):
    async def use_seats():
        async with triad.make_client(*hosts, client_class=AsyncClient) as client:
            lease = await client.checkout("F")
            queued = asyncio.ensure_future(client.checkout("F", wait=TRIAD_TIMEOUT_S))
            await asyncio.to_thread(wait_for_queue, triad)
            await asyncio.to_thread(wait_for_renewal, client)
            assert (await client.usage())[0].in_use == 1
            await lease.checkin()
            await (await queued).checkin()
            await client.borrow("F", for_s=3600)
            assert len(triad.pool()["lingering"]) == 1
            await client.return_borrowed("F")

    asyncio.run(use_seats())
    assert triad.pool()["in_use"] == 0


@pytest.mark.parametrize("role", ["secondary", "tertiary"])
def test_checkout_is_relayed_for_any_order_of_servername(triad, role):
    for hosts in permutations(
        [getattr(triad, role).host, triad.silent_host, triad.closed_hosts[0]]
    ):
        with triad.make_client(*hosts) as client, client.checkout("F"):
            assert triad.pool()["in_use"] == 1
        wait_until(lambda: triad.pool()["in_use"] == 0, f"the check-in through {hosts}")


@pytest.mark.parametrize("has_one_name", [False, True])
def test_client_returns_to_master(triad, monkeypatch, has_one_name):
    others = [triad.closed_hosts[1], triad.tertiary.host]
    addresses = [triad.closed_hosts[0], *(others if has_one_name else ())]
    stub_dns_name(monkeypatch, DNS_NAME, addresses)
    events = []
    client = triad.make_client(DNS_NAME, *(() if has_one_name else others), on_event=events.append)

    def renews_directly():
        relayed_count = read_metric(triad.tertiary, "palserver_relayed_requests_total")
        wait_for_renewal(client)
        return read_metric(triad.tertiary, "palserver_relayed_requests_total") == relayed_count

    with client, client.checkout("F") as lease:
        addresses[0] = triad.primary.host
        wait_until(renews_directly, "a direct renewal")
        assert lease.valid
    assert MasterChanged not in map(type, events)


def test_relayed_client_reports_short_ttl_and_failover(triad, caplog):
    events = []
    client = triad.make_client(*triad.closed_hosts, triad.tertiary.host, on_event=events.append)
    with client, client.checkout("F") as lease:
        wait_until(lambda: "leases of 20 s are too short" in caplog.text, "the TTL check")
        triad.primary.stop()
        wait_until(lambda: MasterChanged in map(type, events), "the event")
        (change,) = (event for event in events if isinstance(event, MasterChanged))
        assert [change.old.host, change.new.host] == triad.closed_hosts
        assert lease.master == change.new
        assert lease.valid


def test_servers_report_relayed_clients(triad):
    # A new term starts without relayed clients. Each then counts for a TTL.
    triad.restart_primary("--ttl=600")
    assert RELAY_WARNING not in triad.primary.warnings()
    relayed_count = read_metric(triad.tertiary, "palserver_relayed_requests_total")

    def has_warning():
        RelayRequester(triad.tertiary, address="127.0.0.9").checkout(count=2)
        return all(RELAY_WARNING in node.warnings() for node in triad.nodes)

    wait_until(has_warning, "every server warns")
    assert (
        f"pc7 (127.0.0.9) is being relayed by {triad.tertiary.servername}" in triad.primary.output
    )
    assert [read_metric(node, "palserver_relayed_clients") for node in triad.nodes] == [1, 1, 1]
    assert read_metric(triad.tertiary, "palserver_relayed_requests_total") > relayed_count
    wait_until(lambda: RELAY_WARNING in ConsoleClient(triad.tertiary).get_text(), "the console")
    for command in ("status", "doctor"):
        _, _, text = run_palclient(triad, command, "--timeout=15", "--servers", triad.servername)
        assert RELAY_WARNING in text

    # That client does not use TLS.
    assert "1 client is still connected without TLS" in triad.primary.warnings()
    assert "127.0.0.9 is not using TLS" in triad.primary.output
    replace_text(triad.primary.ini, "allow-plain = yes", "allow-plain = no")
    assert "locked out and lose their seats. 1 client is" in triad.reread()


def run_palclient(triad, *arguments):
    """Run a command. Return its exit code, its stdout, and all its output on one line."""
    environment = {"PALCLIENT_ACCESS_KEY": ACCESS_KEY, "PALCLIENT_CAFILE": str(triad.ca_file)}
    with PythonProcess("palclient", *arguments, module=True, environment=environment) as command:
        exit_code = command.wait_for_exit()
    stdout = "\n".join(command.stdout_lines)
    return exit_code, stdout, " ".join(f"{stdout} {command.stderr}".split())


def test_status_and_doctor_name_relaying_standby(triad):
    servername = triad.list_hosts(*triad.closed_hosts, triad.tertiary.host)
    flags = "--timeout=15", "--servers", servername
    notice = f"served through the standby {triad.tertiary.servername}"
    for report in ("--usage", "--lmstat"):
        RelayRequester(triad.primary).checkout(feature="SPARE", user="alice")
        exit_code, stdout, text = run_palclient(triad, "status", report, *flags)
        assert exit_code == ExitCode.OK, text
        assert "alice" in stdout
        assert notice in text

    exit_code, stdout, text = run_palclient(triad, "status", "--json", *flags)
    assert exit_code == ExitCode.OK, text
    assert json.loads(stdout)["relayed_by"] == triad.tertiary.servername

    exit_code, _, text = run_palclient(triad, "doctor", *flags)
    assert exit_code != ExitCode.OK
    assert notice in text


@pytest.mark.parametrize(
    "flag, expected", [("--verify", ExitCode.UNREACHABLE), ("--verify=master", ExitCode.OK)]
)
def test_redirect_accepts_relay_only_as_proof_of_master(triad, tmp_path, flag, expected):
    ini = tmp_path / "palclient.ini"
    ini.write_text(f"[License]\nSERVERNAME={triad.tertiary.servername}\n")
    servername = triad.list_hosts(triad.closed_hosts[0], *triad.hosts[1:])
    exit_code, _, text = run_palclient(triad, "redirect", flag, "--to", servername, str(ini))
    assert exit_code == expected, text
    assert (servername in ini.read_text()) is (expected == ExitCode.OK)


@pytest.mark.parametrize(
    "action",
    [
        ["--add=License"],
        ["--json", "--add=License"],
        ["--make-ini"],
        ["--registry=V", "--make-reg"],
    ],
)
@pytest.mark.parametrize("role, warning_count", [("primary", 0), ("tertiary", 1)])
def test_redirect_warns_if_value_omits_master(triad, tmp_path, action, role, warning_count):
    flags = "--verify=master", "--to", getattr(triad, role).servername, *action
    exit_code, _, text = run_palclient(triad, "redirect", *flags, str(tmp_path / "new.ini"))
    assert exit_code == ExitCode.OK, text
    assert text.count(f"include the master, {triad.primary.servername}") == warning_count
