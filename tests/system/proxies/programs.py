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

PASSWORD = "open-sesame"  # noqa: S105 - of these tests


def find(name):
    """Return the path of a program, or skip the test."""
    found = shutil.which(name) or shutil.which(name, path="/usr/sbin")
    if found is None:
        missing = pytest.fail if os.environ.get("REQUIRE_PROXIES") else pytest.skip
        missing(f"{name} is not installed: make test-proxies")
    return found


@contextmanager
def running(name, options, configuration):
    """Run a program whose configuration has ``$PORT`` and ``$DIR``; yield its port and its log."""
    program = find(name)
    with tempfile.TemporaryDirectory() as folder, socket.socket() as holder:
        # Bound, but not listening: the program may share the port, and nobody else is given it.
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        port = holder.getsockname()[1]
        file, log = Path(folder, "configuration"), Path(folder, "log")
        file.write_text(configuration.replace("$PORT", str(port)).replace("$DIR", folder))
        with log.open("wb") as output:
            process = subprocess.Popen([program, *options, file], stdout=output, stderr=output)

        def listens():
            assert process.poll() is None, log.read_text()
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        try:
            wait_until(listens, f"{name} listens")
            yield port, log
        finally:
            process.kill()
            process.wait(WAIT_TIMEOUT_S)


def tinyproxy(more=""):
    """Run a forward proxy that admits ann."""
    lines = f"Listen 127.0.0.1\nPort $PORT\nMaxClients 100\nBasicAuth ann {PASSWORD}\n{more}\n"
    return running("tinyproxy", ["-d", "-c"], lines)


def nginx(server, http=""):
    """Run one virtual server with these directives."""
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    folders = " ".join(f"{kind}_temp_path $DIR;" for kind in kinds)
    configuration = f"""
        daemon off; master_process off; pid $DIR/pid; events {{}}
        http {{
            {folders} access_log $DIR/log; {http}
            server {{ listen 127.0.0.1:$PORT; {server} }}
        }}"""
    return running("nginx", ["-e", "stderr", "-c"], configuration)


def haproxy(ports, mode="http", more="", bind=""):
    """Run a load balancer that takes turns."""
    servers = "".join(f" server s{port} 127.0.0.1:{port}\n" for port in ports)
    configuration = (
        f"global\n maxconn 200\nlisten licenses\n bind 127.0.0.1:$PORT {bind}\n mode {mode}\n"
        " balance roundrobin\n timeout connect 5s\n timeout client 60s\n timeout server 60s\n"
        f"{more}\n{servers}"
    )
    return running("haproxy", ["-db", "-f"], configuration)
