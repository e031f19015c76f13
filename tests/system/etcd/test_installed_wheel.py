"""An application and three servers that run from the installed wheel, outside the repository."""

import trustme

from tests.support.etcd.keyed_triad import PUBLISHER_KEY, KeyAuthenticatedTriad
from tests.support.etcd.managed_triad import ManagedEtcdTriad, wait_until_healthy
from tests.support.fixtures.wheel_install import install_wheel
from tests.support.ports import closed_port

APPLICATION = """
import os, signal, sys
import palclient

assert palclient.__file__.startswith(sys.prefix)
with palclient.checkout("F", publisher_keys={keys}) as lease:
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
        (installed.working_dir / "app.py").write_text(APPLICATION.format(pids=pids, keys=[]))

        # The application kills the master. It then prints whether its lease is valid, the term has
        # increased, and the grant is unchanged.
        output = installed.run(installed.scripts_dir / "python", "app.py", timeout_s=120)
        assert output == "True True True\n"
        assert sum(node.is_running for node in triad.nodes) == 2
        assert triad.pool()["in_use"] == 0


def test_installed_application_that_reaches_only_tertiary_keeps_seat(wheel, tmp_path):
    """The tertiary relays to both masters in turn, with TLS and signatures."""
    installed = install_wheel(wheel, frozenset({"", "server", "signing"}), tmp_path)
    python = installed.scripts_dir / "python"
    authority = trustme.CA()
    authority.cert_pem.write_to_path(installed.working_dir / "ca.pem")
    triad = KeyAuthenticatedTriad(tmp_path, program=("-I", "-m", "palserver"))
    with triad, closed_port() as first_port, closed_port() as second_port:
        for node in triad.nodes:
            certificate = authority.issue_cert(node.host)
            certificate.private_key_and_cert_chain_pem.write_to_path(node.directory / "tls.pem")
            node.command[0] = python
            # The test's own requests do not use TLS.
            node.command += ["--ttl", 30, "--tls-cert", "tls.pem", "--allow-plain"]
        triad.start()
        wait_until_healthy(triad)
        primary, secondary, tertiary = triad.nodes
        servers = f"{first_port}@127.0.0.1,{second_port}@127.0.0.1,{tertiary.servername}"
        settings = f"[License]\nSERVERNAME={servers}\nTLS=yes\nCAFILE=ca.pem\n"
        (installed.working_dir / "palclient.ini").write_text(settings)
        pids = {first_port: primary.pid, second_port: secondary.pid}
        application = APPLICATION.format(pids=pids, keys=[PUBLISHER_KEY.public])
        (installed.working_dir / "app.py").write_text(application)

        assert installed.run(python, "app.py", timeout_s=120) == "True True True\n"
        assert sum(node.is_running for node in triad.nodes) == 2
        assert triad.pool()["in_use"] == 0
