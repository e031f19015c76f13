"""A server with TLS and signatures, and an ordinary user who runs host applications."""

import os
import shutil
import signal
import socket
import subprocess
from contextlib import contextmanager, suppress
from pathlib import Path
from xmlrpc.client import ServerProxy

from palclient import Client, Holder
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from tests.support.ports import free_ports
from tests.support.privileges import NOBODY
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.server_tls import write_certificate
from tests.support.processes.servers import HOST, run_palserver

PUBLISHER_KEY = PublisherKey.generate()
SHORT_TTL_S = 6
HOST_TIMEOUT_S = 180


class CustomerSite:
    """Has one seat for each example, and a site-wide INI file that names the server."""

    def __init__(self, server, home, display):
        self.server = server
        self.home = home
        self._environment = display | {
            "HOME": str(home),
            "LANG": "C.UTF-8",
            "PATH": os.defpath,
            "TMPDIR": str(home),
            "XDG_CONFIG_DIRS": str(home / "site"),
        }
        directory = server.license_file.parent
        run_palserver("init", directory, "--name", HOST, "--port", server.port).check_returncode()
        self.write_license(PUBLISHER_KEY)
        self._tls_flags, ca_file = write_certificate(directory)
        self._ca_file = shutil.copy(ca_file, home)
        for app in "AcmeRisk", "AcmeSurvey":
            ini = home / "site" / app / "palclient.ini"
            ini.parent.mkdir(parents=True)
            ini.write_text(f"[License]\nSERVERNAME={server.servername}\nCAFILE={self._ca_file}\n")

    def write_license(self, key):
        """Give the server a license that is signed with ``key``."""
        text = issue_license(
            key,
            vendor=self.server.vendor,
            servers=[Server.from_request(self.server.license_file.with_name("request.json"))],
            features=[Feature(name, seats=1) for name in ("RISK_IND80", "SURVEY")],
        )
        self.server.license_file.write_text(text)

    def start_server(self, *flags, options="# No rules."):
        """Start or restart the server, with ``options`` as its options file."""
        self.server.kill()
        self.server.options_file.write_text(options)
        self.server.start(*self._tls_flags, *flags)

    def seats_in_use(self):
        """Return the number of seats in use, of both features together."""
        with Client(self.server.servername, tls=self._ca_file) as client:
            return sum(pool.in_use for pool in client.usage())

    @contextmanager
    def fill_pool(self, feature):
        """Let a colleague hold the only seat, as soon as it is free."""
        holder = Holder(user="ann", host="pc7")
        with (
            Client(self.server.servername, tls=self._ca_file, holder=holder) as client,
            client.checkout(feature, wait=WAIT_TIMEOUT_S),
        ):
            yield

    def remove_seat(self, feature):
        """Remove the user's seat, as an administrator."""
        self.server.run_command("remove", feature, "nobody").check_returncode()

    @contextmanager
    def run_as_user(self, *command, **variables):
        """Yield a running process, and afterwards kill it and its children."""
        with subprocess.Popen(
            command,
            cwd=self.home,
            env=self._environment | variables,
            user=NOBODY,
            group=NOBODY,
            extra_groups=[],
            start_new_session=True,
        ) as process:
            try:
                yield process
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)

    @contextmanager
    def run_host(self, *command, driver):
        """Run a host's driver script, and yield a proxy for it. Then quit the host normally."""
        script = shutil.copy(Path(__file__).with_name(driver), self.home)
        [port] = free_ports(1)
        with (
            self.run_as_user(*command, script, DRIVER_PORT=str(port)) as process,
            ServerProxy(f"http://{HOST}:{port}") as proxy,
        ):

            def is_listening():
                assert process.poll() is None
                with socket.socket() as probe:
                    return probe.connect_ex((HOST, port)) == 0

            wait_until(is_listening, "the host has started", HOST_TIMEOUT_S)
            yield proxy
            proxy.quit()
            assert process.wait(HOST_TIMEOUT_S) == 0
