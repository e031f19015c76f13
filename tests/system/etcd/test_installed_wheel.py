"""An application and three servers that run from the installed wheel, outside the repository."""

from tests.support.etcd.managed_triad import ManagedEtcdTriad, wait_until_healthy
from tests.support.fixtures.wheel_install import install_wheel

APPLICATION = """
import os, signal, sys
import palclient

assert palclient.__file__.startswith(sys.prefix)
with palclient.checkout("F") as lease:
    term, grant = lease.term, lease.grant.seq
    os.kill({pids}[lease.master.port], signal.SIGKILL)
    assert not lease.wait_lost(lease.expires_in() + 1)
    print(lease.valid, lease.term > term, lease.grant.seq == grant)
"""


def test_installed_application_keeps_seat_through_failover(wheel, tmp_path):
    """The application and the servers run from the wheel, installed with its server extra."""
    installed = install_wheel(wheel, frozenset({"", "server"}), tmp_path)
    with ManagedEtcdTriad(tmp_path, program=("-I", "-m", "palserver")) as triad:
        for node in triad.nodes:
            node.command[0] = installed.scripts_dir / "python"
            node.command += ["--ttl", 40]
        triad.start()
        wait_until_healthy(triad)
        servers = ",".join(f"{node.port}@{node.host}" for node in triad.nodes)
        (installed.working_dir / "palclient.ini").write_text(f"[License]\nSERVERNAME={servers}\n")
        pids = {node.port: node.pid for node in triad.nodes}
        (installed.working_dir / "app.py").write_text(APPLICATION.format(pids=pids))

        # The application kills the master. It then prints whether its lease is valid, the term has
        # increased, and the grant is unchanged.
        output = installed.run(installed.scripts_dir / "python", "app.py", timeout_s=120)
        assert output == "True True True\n"
        assert sum(node.is_running for node in triad.nodes) == 2
        assert triad.pool()["in_use"] == 0
