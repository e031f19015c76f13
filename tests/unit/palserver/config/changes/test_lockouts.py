"""Options and certificates with which no client would get a seat."""

from dataclasses import replace

import pytest
import trustme

from palclient.errors import ConfigError
from tests.support.simulated.server import SimulatedServer


@pytest.fixture
def site(tmp_path):
    with SimulatedServer(tmp_path, "1.0 permanent 2") as site:
        yield site


def reread(site, **flags):
    return site.run(site.admin.reread(**flags))


@pytest.mark.parametrize(
    "text",
    [
        "EXCLUDEALL USER *",
        "EXCLUDE F HOST *\nINCLUDE F USER ann",
        "EXCLUDEALL INTERNET *.*.*.*",
        "GROUP all *\nEXCLUDE F GROUP all",
        "INCLUDE F USER bob\nEXCLUDEALL USER b*",
        "INCLUDEALL PROJECT apollo",
        "INCLUDE F HOST 10.0.0.0/8",
        "INCLUDE F HOST .campus.test",
        "INCLUDE F USER ann,bob",
        "MAX 0 F USER ALL_USERS",
        "RESERVE 2 F USER bob\nEXCLUDE F USER bob",
    ],
)
def test_options_that_shut_everybody_out_need_force(site, text):
    site.start().options.write_text(text)
    with pytest.raises(ConfigError, match=r"(?si)All checkouts would be denied.*line \d.*--force"):
        reread(site)
    assert site.checkout("a") == 201
    site.checkin("a")
    reread(site, force=True)
    assert site.checkout("b") != 201
    assert "denies access to all" in site.warnings("options")[0]
    site.stop()
    assert "denies access to all" in site.start().warnings("options")[0]
    site.options.write_text("# none")
    reread(site)
    assert site.warnings("options") == []


@pytest.mark.parametrize(
    "text",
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
def test_options_that_admit_somebody_are_taken(site, text):
    site.start().options.write_text(text)
    assert reread(site)["problems"] == []
    assert site.warnings("options") == []


def test_one_closed_feature_of_several_is_only_a_change(site):
    with site.license.open("a") as file:
        file.write(f"FEATURE G {site.vendor} 1.0 permanent 1 SIGN=0000000000AA\n")
    site.start().options.write_text("EXCLUDE G USER *")
    assert "Options: all users are denied G." in reread(site)["changes"]
    assert site.warnings("options") == []


class Certificates:
    """A started site whose certificate comes from an intermediate authority."""

    def __init__(self, site):
        self.root, self.path = trustme.CA(), site.license.with_name("tls.pem")
        self.issuer = self.root.create_child_ca()
        self.install(self.issuer.issue_cert("lic1.example", "10.0.0.1"))
        site.settings = replace(site.settings, tls_cert=self.path)
        site.start()

    def install(self, issued, chain=None):
        """Write the key, and so many certificates of the chain."""
        parts = issued.private_key_pem, *issued.cert_chain_pems[:chain]
        self.path.write_bytes(b"".join(part.bytes() for part in parts))


def test_a_certificate_without_its_intermediate_is_refused(site):
    made = Certificates(site)
    made.install(renewed := made.issuer.issue_cert("lic1.example", "10.0.0.1"), chain=1)
    with pytest.raises(ConfigError, match="missing its intermediate"):
        reread(site)
    made.install(renewed)
    assert len(reread(site)["changes"]) == 1


def test_a_certificate_for_clients_only_is_refused(site, monkeypatch):
    made = Certificates(site)
    purposes = trustme.ExtendedKeyUsageOID
    monkeypatch.setattr(purposes, "SERVER_AUTH", purposes.EMAIL_PROTECTION)
    made.install(made.issuer.issue_cert("lic1.example"))
    monkeypatch.undo()
    with pytest.raises(ConfigError, match="not valid for servers"):
        reread(site)


def test_what_only_clients_can_judge_is_named(site):
    """They may trust the new authority already, and may not use the name."""
    Certificates(site).install(trustme.CA().issue_cert("lic1.example"))
    changes = " ".join(reread(site)["changes"])
    assert "different issuer" in changes
    assert "no longer covers 10.0.0.1" in changes
