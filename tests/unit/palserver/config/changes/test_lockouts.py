"""Rereading options or certificates that would lock out every client."""

from dataclasses import replace

import pytest
import trustme

from palclient.errors import ConfigError
from tests.support.simulated.server import SimulatedServer


@pytest.fixture
def server(tmp_path):
    with SimulatedServer(tmp_path, "1.0 permanent 2") as server:
        yield server


def reread(server, **flags):
    return server.run(server.admin.reread(**flags))


@pytest.mark.parametrize(
    "rules",
    [
        "EXCLUDEALL USER *",
        "EXCLUDE F HOST *\nINCLUDE F USER ann",
        "EXCLUDEALL INTERNET *.*.*.*",
        "GROUP all *\nEXCLUDE F GROUP all",
        "INCLUDE F USER bob\nEXCLUDEALL USER b*",
        "INCLUDEALL PROJECT apollo",
        "INCLUDE F HOST 10.0.0.0/33",
        "MAX 0 F USER ALL_USERS",
        "RESERVE 2 F USER bob\nEXCLUDE F USER bob",
    ],
)
def test_options_that_deny_everyone_need_force_and_cause_warning(server, rules):
    server.start().options.write_text(rules)
    with pytest.raises(ConfigError, match=r"(?si)All checkouts would be denied.*line \d.*--force"):
        reread(server)
    assert server.checkout("a") == 201
    server.checkin("a")

    reread(server, force=True)
    assert server.checkout("b") != 201
    assert "denies access to all" in server.warnings("options")[0]

    # The warning survives a restart, and clears once the rules are removed.
    server.stop()
    assert "denies access to all" in server.start().warnings("options")[0]
    server.options.write_text("# none")
    reread(server)
    assert server.warnings("options") == []


@pytest.mark.parametrize(
    "rules",
    [
        "EXCLUDE F USER ann",
        "INCLUDE F USER bob",
        "INCLUDE F HOST lab*\nEXCLUDE F HOST lab1",
        "INCLUDE F INTERNET 10.*\nEXCLUDE F INTERNET 10.1.*",
        "INCLUDE F DISPLAY lab7:0",
        "EXCLUDEALL INTERNET 127.*\nEXCLUDEALL INTERNET 10.*\nEXCLUDEALL INTERNET 192.*",
        "GROUP g bob cy\nINCLUDEALL GROUP g\nEXCLUDE F USER bob",
        "MAX 1 F USER bob\nMAX 0 F USER ALL_USERS",
        "INCLUDE F HOST lab7\nMAX 1 F USER bob\nMAX 0 F USER ALL_USERS",
        "INCLUDE F USER bob\nRESERVE 2 F HOST lab7",
        "RESERVE 2 F USER bob",
    ],
)
def test_options_that_allow_some_users_are_accepted(server, rules):
    server.start().options.write_text(rules)
    assert reread(server)["problems"] == []
    assert server.warnings("options") == []


def test_denying_one_of_two_features_is_not_treated_as_lockout(server):
    with server.license.open("a") as file:
        file.write(f"FEATURE G {server.vendor} 1.0 permanent 1 SIGN=0000000000AA\n")
    server.start().options.write_text("EXCLUDE G USER *")
    assert "Options: all users are denied G." in reread(server)["changes"]
    assert server.warnings("options") == []


@pytest.mark.parametrize("closed, closing", ["FG", "GF"])
def test_refusal_quotes_rule_that_closes_last_feature(server, closed, closing):
    with server.license.open("a") as file:
        file.write(f"FEATURE G {server.vendor} 1.0 permanent 1 SIGN=0000000000AA\n")
    server.options.write_text(f"EXCLUDE {closed} USER *\n")
    server.start().options.write_text(f"EXCLUDE {closed} USER *\nEXCLUDE {closing} USER *\n")
    with pytest.raises(ConfigError, match=r"(?i)All checkouts would be denied.*line 2"):
        reread(server)


class ServerCertificateInstaller:
    """Starts a server with a certificate from an intermediate CA, and can replace it on disk."""

    def __init__(self, server):
        self.root = trustme.CA()
        self.path = server.license.with_name("tls.pem")
        self.issuer = self.root.create_child_ca()
        self.install(self.issuer.issue_cert("lic1.example", "10.0.0.1"))
        server.settings = replace(server.settings, tls_cert=self.path)
        server.start()

    def install(self, certificate, chain_length=None):
        """Write the server's PEM file. ``chain_length=1`` omits the intermediate certificate."""
        parts = certificate.private_key_pem, *certificate.cert_chain_pems[:chain_length]
        self.path.write_bytes(b"".join(part.bytes() for part in parts))


def test_reread_rejects_certificate_without_intermediate(server):
    certificates = ServerCertificateInstaller(server)
    renewed = certificates.issuer.issue_cert("lic1.example", "10.0.0.1")
    certificates.install(renewed, chain_length=1)
    with pytest.raises(ConfigError, match="missing its intermediate"):
        reread(server)

    certificates.install(renewed)
    assert len(reread(server)["changes"]) == 1


def test_reread_rejects_certificate_without_server_auth_usage(server, monkeypatch):
    certificates = ServerCertificateInstaller(server)
    # trustme always adds the serverAuth usage, so substitute another one.
    purposes = trustme.ExtendedKeyUsageOID
    monkeypatch.setattr(purposes, "SERVER_AUTH", purposes.EMAIL_PROTECTION)
    certificates.install(certificates.issuer.issue_cert("lic1.example"))
    monkeypatch.undo()
    with pytest.raises(ConfigError, match="not valid for servers"):
        reread(server)


def test_reread_accepts_and_reports_new_issuer_and_dropped_name(server):
    """Neither is an error: clients may already trust the new CA, and may not use that name."""
    # The server starts with a certificate for lic1.example and 10.0.0.1.
    ServerCertificateInstaller(server).install(trustme.CA().issue_cert("lic1.example"))
    changes = " ".join(reread(server)["changes"])
    assert "different issuer" in changes
    assert "no longer covers 10.0.0.1" in changes
