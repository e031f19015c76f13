"""Run tinyproxy, nginx and haproxy on loopback. ``make test-proxies`` installs them."""

import os
import shutil
import socket
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until

PASSWORD = "open-sesame"  # noqa: S105 - a test credential


def find_executable(name):
    """Return an executable's path. If it is missing, skip, or fail if REQUIRE_PROXIES is set."""
    path = shutil.which(name) or shutil.which(name, path="/usr/sbin")
    if path is None:
        fail_or_skip = pytest.fail if os.environ.get("REQUIRE_PROXIES") else pytest.skip
        fail_or_skip(f"{name} is not installed: make test-proxies")
    return path


@contextmanager
def run_proxy(name, options, configuration):
    """Run a proxy, and yield its port and log file once it is listening.

    ``$PORT`` and ``$DIR`` in the configuration become a free port and a temporary directory.
    """
    executable = find_executable(name)
    with tempfile.TemporaryDirectory() as directory, socket.socket() as port_reservation:
        # Binding without listening reserves the port, while still letting the proxy bind it.
        port_reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        port_reservation.bind(("127.0.0.1", 0))
        port = port_reservation.getsockname()[1]
        config_file = Path(directory, "configuration")
        log = Path(directory, "log")
        config_file.write_text(configuration.replace("$PORT", str(port)).replace("$DIR", directory))
        with log.open("wb") as output:
            process = subprocess.Popen(
                [executable, *options, config_file], stdout=output, stderr=output
            )

        def is_listening():
            assert process.poll() is None, log.read_text()
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        try:
            wait_until(is_listening, f"{name} listens")
            yield port, log
        finally:
            process.kill()
            process.wait(WAIT_TIMEOUT_S)


def tinyproxy(extra_config=""):
    """Run a forward proxy that requires basic authentication. Yields its port and log file."""
    configuration = (
        f"Listen 127.0.0.1\nPort $PORT\nMaxClients 100\nBasicAuth ann {PASSWORD}\n{extra_config}\n"
    )
    return run_proxy("tinyproxy", ["-d", "-c"], configuration)


def nginx(server, http=""):
    """Run nginx with these ``server`` and ``http`` directives. Yields its port and log file."""
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    temp_paths = " ".join(f"{kind}_temp_path $DIR;" for kind in kinds)
    configuration = f"""
        daemon off; master_process off; pid $DIR/pid; events {{}}
        http {{
            {temp_paths} access_log $DIR/log; {http}
            server {{ listen 127.0.0.1:$PORT; {server} }}
        }}"""
    return run_proxy("nginx", ["-e", "stderr", "-c"], configuration)


def haproxy(ports, mode="http", extra_config="", bind=""):
    """Run a round-robin load balancer for these local ports. Yields its port and log file."""
    servers = "".join(f" server s{port} 127.0.0.1:{port}\n" for port in ports)
    configuration = (
        f"global\n maxconn 200\nlisten licenses\n bind 127.0.0.1:$PORT {bind}\n mode {mode}\n"
        " balance roundrobin\n timeout connect 5s\n timeout client 60s\n timeout server 60s\n"
        f"{extra_config}\n{servers}"
    )
    return run_proxy("haproxy", ["-db", "-f"], configuration)
