"""Members of etcd on machines with two addresses, whose SERVER hosts end in a dot."""

import shutil
import sys
from contextlib import ExitStack

import pytest

from palserver.cli import main
from palserver.model.roles import ROLES
from tests.support.etcd.cluster import ETCD, ETCD_SEARCH_PATH, RestartableProcess
from tests.support.processes.children import wait_until
from tests.system.hosts.machines import NETWORK, ip, network, why_not

LIMIT_S = 120.0

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(600)]


def test_a_second_address_is_named_and_the_advice_lets_the_triad_form(tmp_path):
    if reason := why_not() or ("" if ETCD else "needs etcd"):
        pytest.skip(reason)
    with network("lic1", "lic2", "lic3") as made, ExitStack() as stack:
        machines = list(made.machines.values())
        lines = [f"SERVER {each.name}.example. ANY 27000" for each in machines]
        lines += ["VENDOR dotted", "FEATURE F dotted 1.0 permanent 5 SIGN=0123ABCD", ""]
        (license_file := tmp_path / "license.dat").write_text("\n".join(lines))
        assert (
            main(["etcd-certificates", "--license", str(license_file), str(tmp_path / "ca")]) == 0
        )
        for path in (tmp_path / "ca").glob("*.pem"):
            shutil.copy(path, tmp_path)

        # Unlike DNS, a hosts file needs the name with and without its dot.
        names = {each: f"{each.name}.example {each.name}.example." for each in machines}
        first = [(each.address, names[each]) for each in machines]
        second = [(f"{NETWORK}{number}", names[each]) for number, each in enumerate(machines, 11)]
        servers = []
        for role, machine, (address, _) in zip(ROLES, machines, second, strict=True):
            machine.write_hosts(first)
            ip("-n", machine.space, "address", "add", address, "dev", "eth0")
            route = f"{NETWORK}0/24", "dev", "eth0", "src", address
            ip("-n", machine.space, "route", "replace", *route)
            ip("-n", made.firewall.space, "route", "add", address, "dev", machine.name)
            run = "run", "--license", license_file, "--state-dir", ".", "--with-etcd"
            command = machine.command(sys.executable, "-m", "palserver", *run, "--node", role)
            servers.append(server := RestartableProcess(command, tmp_path / role))
            server.environment = {"PATH": ETCD_SEARCH_PATH}
            stack.callback(server.kill)
            server.restart()

        def said():
            assert all(each.is_running for each in servers), [each.output for each in servers]
            return "".join(each.output for each in servers)

        cause = f"lic1.example. is rejecting connections from {second[1][0]}, {second[2][0]}"
        wait_until(lambda: cause in said(), "the cause is named", LIMIT_S)
        assert "CONNECTED" not in said()
        for machine in machines:
            machine.write_hosts(first + second)
        wait_until(lambda: "CONNECTED" in said(), "the triad forms", LIMIT_S)
        wait_until(lambda: "etcd warnings have cleared" in servers[0].output, "no warning", LIMIT_S)
