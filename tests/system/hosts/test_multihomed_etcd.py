"""etcd members on machines with two IP addresses, whose SERVER host names end in a dot."""

import shutil
import sys
from contextlib import ExitStack

import pytest

from palserver.cli import main
from palserver.model.roles import ROLES
from tests.support.etcd.cluster import ETCD, ETCD_SEARCH_PATH, RestartableProcess
from tests.support.processes.children import wait_until
from tests.system.hosts.machines import SUBNET_PREFIX, create_network, ip, namespace_skip_reason

TIMEOUT_S = 120.0

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(600)]


def test_unlisted_source_address_is_reported_and_fixed_by_hosts_entry(tmp_path):
    """etcd rejects a peer whose source address is not among those that its name resolves to.

    Each machine here sends from a second address, which is missing from the hosts files at first.
    """
    if reason := namespace_skip_reason() or ("" if ETCD else "needs etcd"):
        pytest.skip(reason)
    with create_network("lic1", "lic2", "lic3") as virtual_network, ExitStack() as stack:
        # Create a license and etcd certificates for fully qualified names.
        machines = list(virtual_network.machines.values())
        lines = [f"SERVER {host.name}.example. ANY 27000" for host in machines]
        lines += ["VENDOR dotted", "FEATURE F dotted 1.0 permanent 5 SIGN=0123ABCD", ""]
        license_file = tmp_path / "license.dat"
        license_file.write_text("\n".join(lines))
        assert (
            main(["etcd-certificates", "--license", str(license_file), str(tmp_path / "ca")]) == 0
        )
        for path in (tmp_path / "ca").glob("*.pem"):
            shutil.copy(path, tmp_path)

        # Unlike DNS, a hosts file needs the name with and without its dot.
        names = {host: f"{host.name}.example {host.name}.example." for host in machines}
        listed_entries = [(host.address, names[host]) for host in machines]
        source_entries = [
            (f"{SUBNET_PREFIX}{number}", names[host]) for number, host in enumerate(machines, 11)
        ]

        # Give each machine its second address as the default source, and start its server.
        servers = []
        for role, machine, (address, _) in zip(ROLES, machines, source_entries, strict=True):
            machine.write_hosts(listed_entries)
            ip("-n", machine.namespace, "address", "add", address, "dev", "eth0")
            route = f"{SUBNET_PREFIX}0/24", "dev", "eth0", "src", address
            ip("-n", machine.namespace, "route", "replace", *route)
            ip(
                "-n",
                virtual_network.firewall.namespace,
                "route",
                "add",
                address,
                "dev",
                machine.name,
            )

            arguments = "run", "--license", license_file, "--state-dir", ".", "--with-etcd"
            command = machine.command(sys.executable, "-m", "palserver", *arguments, "--node", role)
            server = RestartableProcess(command, tmp_path / role)
            servers.append(server)
            server.environment = {"PATH": ETCD_SEARCH_PATH}
            stack.callback(server.kill)
            server.restart()

        def server_output():
            outputs = [server.output for server in servers]
            assert all(server.is_running for server in servers), outputs
            return "".join(outputs)

        # The log names the rejected addresses, and no master is elected ("CONNECTED").
        rejected = f"{source_entries[1][0]}, {source_entries[2][0]}"
        cause = f"lic1.example. is rejecting connections from {rejected}"
        wait_until(lambda: cause in server_output(), "the cause is named", TIMEOUT_S)
        assert "CONNECTED" not in server_output()

        for machine in machines:
            machine.write_hosts(listed_entries + source_entries)
        wait_until(lambda: "CONNECTED" in server_output(), "the triad forms", TIMEOUT_S)
        wait_until(
            lambda: "etcd warnings have cleared" in servers[0].output, "no warning", TIMEOUT_S
        )
