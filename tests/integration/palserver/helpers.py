"""Helpers that write a test server's files and inspect its output."""

import os
from typing import NamedTuple

import pytest
import trustme
from prometheus_client.parser import text_string_to_metric_families

from palclient.issuing import Feature, PublisherKey, Server, issue_license
from palclient.licenses.file.signing import new_key, write_key
from palserver.cli import main
from tests.support.licenses import make_signed_license
from tests.support.processes.children import wait_until
from tests.support.processes.servers import HOST

PUBLISHER_KEY = PublisherKey.generate()

needs_root = pytest.mark.skipif(os.name != "posix" or os.geteuid() != 0, reason="needs root")

PUBLISHER_SIGNING_KEY = new_key()
SERVER_KEY = new_key()


class CommandResult(NamedTuple):
    """A command's exit code, and its stdout followed by its stderr."""

    exit_code: int
    output: str


def read_metrics(server):
    """Scrape ``/metrics`` into a dict such as ``{"seats_used F": 3}``, keyed by name and labels."""
    families = text_string_to_metric_families(server.request("GET", "/metrics").body)
    return {
        " ".join([sample.name.removeprefix("palserver_"), *sample.labels.values()]): sample.value
        for family in families
        for sample in family.samples
    }


def init_and_issue_license(server, name=HOST):
    """Run ``palserver init``, issue a license for its request, and return the server's key file."""
    directory = server.license_file.parent
    assert main(["init", str(directory), "--name", name, "--port", str(server.port)]) == 0
    servers = [Server.from_request(directory / "request.json")]
    features = [Feature("F", seats=1)]
    text = issue_license(PUBLISHER_KEY, vendor=server.vendor, servers=servers, features=features)
    server.license_file.write_text(text)
    return directory / "server.pem"


def read_warnings(server):
    """Return the server's status warnings as one string.

    Also check that the metrics report as many warnings, and that none reveals a directory.
    """
    texts = []

    def status_matches_metrics():
        texts[:] = [warning["text"] for warning in server.status()["warnings"]]
        return f"palserver_warnings {len(texts)}.0" in server.request("GET", "/metrics").body

    wait_until(status_matches_metrics, "status and metrics agree")
    assert str(server.license_file.parent) not in str(texts)
    return " ".join(texts)


def signed_license_text(server, *lines, key=PUBLISHER_SIGNING_KEY):
    """Return a signed license for the server. ``lines`` omit the vendor: ``FEATURE F 1.0 ...``."""
    header = (
        f"SERVER {HOST} ANY {server.port} KEY={SERVER_KEY.public.hex()}\nVENDOR {server.vendor}"
    )
    split_lines = [line.split(" ", 2) for line in lines]
    return make_signed_license(
        key, header, *(f"{kind} {name} {server.vendor} {rest}" for kind, name, rest in split_lines)
    )


def write_server_key(server):
    """Write the server's signing key, and return the flag and path that select it."""
    write_key(str(path := server.license_file.with_name("server.pem")), SERVER_KEY)
    return "--server-key", path


def write_config_file(server, name, text, mode=0o644):
    """Write a file next to the server's license file, and return its path."""
    path = server.license_file.with_name(name)
    path.write_text(text)
    path.chmod(mode)
    return path


def write_tls_pem(server, **cert_options):
    """Write a new TLS key and certificate next to the license file, and return the path."""
    leaf_cert = trustme.CA().issue_cert(HOST, **cert_options)
    return write_config_file(
        server, "tls.pem", leaf_cert.private_key_and_cert_chain_pem.bytes().decode()
    )
