"""If a replacement lies beside the old license, the error names the old one as the file to go."""

import json
import os
import socket
from dataclasses import replace
from pathlib import Path

import pytest

from palclient.cli import main as client_main
from palclient.errors import ConfigError
from palclient.licenses.file.signing import read_key
from palserver import cli
from tests.support.simulated.configured_server import _other_servers_unreachable  # noqa: F401 - a fixture
from tests.support.simulated.server import SimulatedServer

OWN = f"SERVER 127.0.0.1 HOSTNAME={socket.gethostname()} 27000"


@pytest.fixture
def site(tmp_path):
    """Its licenses are a folder."""
    with SimulatedServer(tmp_path) as site:
        site.settings = replace(site.settings, license=tmp_path)
        site.license.unlink()
        yield site


def write(site, name, server, terms="permanent 2", *, at_s=1000):
    path = site.license.with_name(name)
    feature = f"FEATURE F {site.vendor} 1.0 {terms} SIGN=0123ABCD"
    path.write_text(f"{server}\nVENDOR {site.vendor}\n{feature}\n")
    os.utime(path, (at_s, at_s))


def triad():
    return f"{OWN}\nSERVER lic2 0200DEADBEE2 27000\nSERVER lic3 0200DEADBEE3 27000"


def assert_must_go(name, act):
    with pytest.raises(ConfigError, match="for other servers") as refusal:
        act()
    assert f"{name}, line 1, column 1: error: This file is for other" in refusal.value.message
    assert refusal.value.advice.startswith(f"Remove {name},")


@pytest.mark.parametrize("new", ["a.lic", "z.lic"])
def test_the_license_in_force_must_go(site, new):
    """Also if the copy of the new one has kept an older time."""
    write(site, "m.lic", OWN)
    site.start()
    write(site, new, triad(), at_s=5)
    assert_must_go("m.lic", lambda: site.run(site.admin.reread()))
    site.stop()
    assert "Remove m.lic," in site.start().warnings("files")[0]


@pytest.mark.parametrize("old, new", [("a.lic", "z.lic"), ("z.lic", "a.lic")])
@pytest.mark.parametrize(
    "before, after, at_s",
    [
        ("permanent 2", "permanent 2", 2000),
        ("1-jan-2031 2", "1-jan-2032 2", 5),
        ("permanent 2 ISSUED=1-jan-2029", "1-jan-2032 2 ISSUED=1-jan-2030", 5),
        ("1-jan-2031 2 ISSUED=1-jan-2029", "1-jan-2032 2", 5),
    ],
)
def test_without_a_state_folder_the_dates_tell(site, old, new, *, before, after, at_s):
    write(site, old, triad(), before)
    write(site, new, OWN, after, at_s=at_s)
    assert_must_go(old, site.start)


def test_last_years_license_is_no_replacement(site):
    write(site, "m.lic", OWN, "1-jan-2032 2")
    site.start()
    write(site, "a.lic", triad(), "1-jan-2031 2", at_s=2000)
    assert_must_go("a.lic", lambda: site.run(site.admin.reread()))


def test_nor_is_a_license_for_another_key_or_host(site):
    assert cli.main(["init", str(site.license.parent), "--name", "127.0.0.1"]) == 0
    pem = site.license.with_name("server.pem")
    write(site, "m.lic", f"{OWN} KEY={read_key(str(pem)).public.hex()}")
    for server in f"{OWN} KEY={'ab' * 32}", "SERVER 192.0.2.1 ANY 27000":
        write(site, "a.lic", server, at_s=2000)
        assert_must_go("a.lic", site.start)


@pytest.mark.parametrize(
    "new, terms, gone, step",
    [
        (triad(), "permanent 2", "m.lic, n.lic", "restart"),
        (f"{OWN[:-1]}1 KEY={'ab' * 32}", "permanent 2", "m.lic, n.lic", "restart"),
        (f"{OWN} KEY={'ab' * 32}", "permanent 2", "m.lic, n.lic", "reread"),
        (triad(), "1-jan-2031 2", "a.lic", "reread"),
    ],
    ids=["three servers", "other port", "other key", "older license"],
)
@pytest.mark.usefixtures("_other_servers_unreachable")
def test_the_advice_names_all_old_files_and_the_step_that_works(site, new, terms, gone, step):
    write(site, "m.lic", OWN)
    write(site, "n.lic", OWN, "permanent 3")
    site.start()
    write(site, "a.lic", new, terms, at_s=2000)
    with pytest.raises(ConfigError, match=f"Remove {gone},") as refusal:
        site.run(site.admin.reread())
    assert ("restart the server" in refusal.value.advice) is (step == "restart")
    site.stop()
    advice = site.start().warnings("files")[0].partition(f"Remove {gone},")[2]
    assert [word for word in ("restart", "reread") if word in advice] == [step]
    if step == "reread":
        for name in gone.split(", "):
            site.license.with_name(name).unlink()
        site.run(site.admin.reread())
        assert site.warnings("files") == []


@pytest.mark.parametrize("kept, gone", [("a.lic", "z.lic"), ("z.lic", "a.lic")])
@pytest.mark.parametrize(
    "server, terms, at_s",
    [
        (OWN, "1-jan-2032 2", 5),
        (OWN, "1-jan-2031 2", 2000),
        ("SERVER 192.0.2.1 ANY 27000", "permanent 2", 2000),
        ("SERVER lic9 0200DEADBEE9 27000", "permanent 2", 2000),
    ],
    ids=["written earlier", "ends earlier", "other host", "other host ID"],
)
def test_lint_names_the_same_file(site, capsys, kept, gone, *, server, terms, at_s):
    write(site, kept, triad(), "1-jan-2032 2")
    write(site, gone, server, terms, at_s=at_s)
    assert_must_go(gone, site.start)
    assert lint(site, capsys) == [gone]


@pytest.mark.parametrize("new, old", [("a.lic", "z.lic"), ("z.lic", "a.lic")])
def test_on_another_machine_lint_goes_by_the_dates(site, capsys, new, old):
    write(site, old, "SERVER lic8 0200DEADBEE8 27000", "1-jan-2031 2")
    write(site, new, "SERVER lic9 0200DEADBEE9 27000", "1-jan-2032 2")
    assert lint(site, capsys) == [old]


def test_a_license_for_any_machine_outranks_a_newer_one_for_another(site, capsys):
    write(site, "a.lic", "SERVER lic9 0200DEADBEE9 27000", at_s=2000)
    write(site, "m.lic", "SERVER 192.0.2.1 ANY 27000")
    assert lint(site, capsys) == ["a.lic"]


def test_a_license_with_an_error_is_no_replacement(site, capsys):
    write(site, "a.lic", f"{triad()}\nSERVER lic4 0200DEADBEE4 27000", at_s=2000)
    write(site, "m.lic", OWN)
    assert {*lint(site, capsys)} == {"a.lic"}


def lint(site, capsys):
    """Return the names of the files in which ``license lint`` finds errors."""
    assert client_main(["license", "lint", str(site.license.parent), "--json"]) == 1
    problems = json.loads(capsys.readouterr().out)["problems"]
    return [Path(each["path"]).name for each in problems if each["severity"] == "error"]
