"""Local licenses, trials and saved servers of a release. ``programs/store_user.py`` wrote them."""

import json
import shutil
import socket
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

import palclient
from palclient.client import borrowing
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from tests.compat.releases import DESKTOP_RELEASES, STORED, home, released
from tests.servers import DAY_S


@pytest.fixture(params=DESKTOP_RELEASES)
def start(request, tmp_path, monkeypatch):
    """Become the user of the stored files. Return a function that checks out some days later."""
    monkeypatch.chdir(shutil.copytree(STORED / request.param / "user", tmp_path / "user"))
    for name, value in home(Path("home").resolve()).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr("socket.gethostname", lambda: "pc1")
    facts = json.loads(Path("facts.json").read_text())
    keys = [facts["publisher_key"]]

    def checkout(feature, name, days):
        monkeypatch.setattr(borrowing, "read_clock", lambda: facts["wall_s"] + days * DAY_S)
        search = {"ini_names": ["none.ini"], "timeout": 0}
        with palclient.Client(license_file=name, publisher_keys=keys, **search) as client:
            lease = client.checkout(feature)
            assert (lease.valid, str(lease.license_expires)) == (True, facts[name])
            return lease.vendor_string

    return checkout


def test_a_trial_keeps_its_first_day(start):
    """With its record lost, it would begin again."""
    start("T", "trial.lic", days=20)
    with pytest.raises(palclient.PalError, match="trial has ended"):
        start("T", "trial.lic", days=31)


def test_a_local_license_is_used_and_remembers_the_clock(start):
    """The release has noted a use, so an earlier day shows that the clock was set back."""
    with pytest.raises(palclient.PalError, match="clock was set back"):
        start("L", "local.lic", days=-3)
    assert start("L", "local.lic", days=400) == "Köln"


@pytest.mark.usefixtures("start")
def test_a_saved_server_is_found_and_replaced():
    """In the same file."""
    found = palclient.find_servername(app="sketch")
    assert str(found.servername) == "27000@saved"
    assert palclient.save_servername("1@new", app="sketch") == Path(found.path)


@pytest.mark.parametrize("commit", DESKTOP_RELEASES)
def test_a_request_gets_its_license(commit):
    """With all that it asks for."""
    path = STORED / commit / "server" / "request.json"
    asked, servers = json.loads(path.read_text()), [Server.from_request(path)]
    features = [Feature("F", seats=1)]
    text = issue_license(PublisherKey.generate(), vendor="v", features=features, servers=servers)
    assert f"SERVER lic1 {asked['hostid']} 27001 KEY={asked['key']}" in text


@pytest.mark.parametrize("commit", DESKTOP_RELEASES)
def test_a_released_program_uses_what_is_issued_and_installed_today(
    commit, local_license, tmp_path
):
    """Only the line with a ``trial_id`` is refused, and it costs none of the others."""
    last_day = datetime.now(UTC).date() + timedelta(days=5)
    for name, hostid, terms in (
        ("SOLD", f"HOSTNAME={socket.gethostname()}", {}),
        ("TRIAL", None, {"trial_days": 30}),
        ("MORE", None, {"trial_days": 30, "trial_id": "2"}),
    ):
        sold = [Feature(name, expires=last_day, **terms)]
        text = issue_license(local_license.key, vendor="v", features=sold, hostid=hostid)
        palclient.install_license(text, **local_license.arguments)
    arguments = (local_license.path, local_license.key.public, "SOLD", "TRIAL", "MORE")
    said = released(commit).run("local_licenses", *arguments, cwd=tmp_path, **home(tmp_path))
    assert said.split() == [str(last_day), str(last_day), "not-local"]
