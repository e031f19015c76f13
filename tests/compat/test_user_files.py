"""Local licenses, trials and saved servers of a release. ``programs/store_user.py`` wrote them."""

import json
import shutil
import socket
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

import palclient
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from palclient.licenses.file.signing import new_key
from tests.compat.internals import find, set_clock
from tests.compat.stored_state import (
    be_computer,
)
from tests.support.licenses import make_signed_license
from tests.support.processes.servers import DAY_S
from tests.support.releases import (
    CURRENT_SOURCE,
    DESKTOP_RELEASES,
    SETTINGS_FILE_RELEASES,
    STORED_FIXTURES_DIR,
    home_environment,
    release_source,
)

since_0_4_0 = pytest.mark.parametrize("facts", SETTINGS_FILE_RELEASES, indirect=True)


@pytest.fixture(params=DESKTOP_RELEASES)
def facts(request, tmp_path, monkeypatch):
    """Become the user of the stored files. Return what the release has noted about them."""
    monkeypatch.chdir(
        shutil.copytree(STORED_FIXTURES_DIR / request.param / "user", tmp_path / "user")
    )
    for name, value in home_environment(Path("home").resolve()).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr("socket.gethostname", lambda: "pc1")
    return json.loads(Path("facts.json").read_text())


@pytest.fixture
def start(facts, monkeypatch):
    """Return a function that checks out some days later."""
    keys = [facts["publisher_key"]]

    def checkout(feature, name, days, keys=keys):
        set_clock(monkeypatch, facts["wall_s"] + days * DAY_S)
        search = {"ini_names": ["none.ini"], "timeout": 0}
        with palclient.Client(license_file=name, publisher_keys=keys, **search) as client:
            lease = client.checkout(feature)
            assert lease.valid is True
            assert str(lease.license_expires) == facts[name]
            return lease.vendor_string

    return checkout


def test_a_trial_keeps_its_first_day(start):
    """With its record lost, it would begin again."""
    start("T", "trial.lic", days=20)
    with pytest.raises(palclient.PalError, match="trial has ended"):
        start("T", "trial.lic", days=31)


@since_0_4_0
def test_a_trial_with_an_id_keeps_a_first_day_of_its_own(start):
    """It began ten days after the other trial of this feature."""
    start("T", "second-trial.lic", days=35)
    with pytest.raises(palclient.PalError, match="trial has ended"):
        start("T", "second-trial.lic", days=41)


@since_0_4_0
def test_a_trial_keeps_its_first_day_under_a_new_key(start):
    """Only the record in ``local/trials`` is found without the former key."""
    key = new_key()
    line = Path("trial.lic").read_text().partition("SIGN=")[0].rstrip("\\\n ")
    Path("trial.lic").write_text(make_signed_license(key, "", line))
    start("T", "trial.lic", days=20, keys=[key.public.hex()])


@since_0_4_0
def test_the_day_of_issue_shows_that_the_clock_is_behind(start):
    """No use is recorded, so only ISSUED tells."""
    shutil.rmtree("home")
    with pytest.raises(palclient.PalError) as refused:
        start("T", "trial.lic", days=-3)
    assert refused.value.local_license.cause == "clock"


@since_0_4_0
def test_a_reminder_is_not_repeated_within_a_day(facts, monkeypatch):
    """The release has reminded this user."""
    for days, is_due in ((0.5, False), (1.5, True)):
        set_clock(monkeypatch, facts["wall_s"] + days * DAY_S)
        assert find("claim_reminder")("Sketch") == is_due


@since_0_4_0
def test_a_computer_keeps_its_id(facts, monkeypatch):
    """From the host name, the machine id, and the firmware. Sold licenses name it."""
    assert len({computer["id"] for computer in facts["computers"]}) == 3
    for computer in facts["computers"]:
        be_computer(monkeypatch, computer)
        assert palclient.computer_id() == computer["id"]


@since_0_4_0
def test_installed_licenses_serve_their_computer_beside_a_further_one(facts, monkeypatch):
    """The release has installed A and B for a ``computer_id()``."""
    be_computer(monkeypatch, facts["computers"][-1])
    set_clock(monkeypatch, facts["wall_s"] + DAY_S)
    key = new_key()
    keys = [facts["publisher_key"], key.public.hex()]
    text = make_signed_license(
        key, "", 'FEATURE C stored 1.0 permanent uncounted HOSTID=ANY VENDOR_STRING="c"'
    )
    palclient.install_license(text, license_file="installed.lic", publisher_keys=keys)
    search = {"ini_names": ["none.ini"], "timeout": 0}
    with palclient.Client(license_file="installed.lic", publisher_keys=keys, **search) as client:
        for name, text in (("A", "Köln"), ("B", "b"), ("C", "c")):
            with client.checkout(name) as lease:
                assert lease.vendor_string == text


@since_0_4_0
@pytest.mark.usefixtures("facts")
def test_a_saved_server_has_the_users_own_settings_and_the_others_of_the_site(monkeypatch):
    """The user has typed TLS and an access key; the proxy is the site's."""
    for name in ("XDG_CONFIG_DIRS", "WIN_PD_OVERRIDE_COMMON_APPDATA"):
        monkeypatch.setenv(name, str(Path("site").resolve()))
    found = palclient.find_servername(app="draft")
    assert str(found.servername) == "1@own"
    assert found.tls.wanted is True
    assert found.access_key.source.startswith(found.path)
    assert "proxy:3128" in str(found.proxy.choice)


def test_a_local_license_is_used_and_remembers_the_clock(start):
    """The release has noted a use, so an earlier day shows that the clock was set back."""
    with pytest.raises(palclient.PalError, match="clock was set back"):
        start("L", "local.lic", days=-3)
    assert start("L", "local.lic", days=400) == "Köln"


@pytest.mark.usefixtures("facts")
def test_a_saved_server_is_found_and_replaced():
    """In the same file."""
    found = palclient.find_servername(app="sketch")
    assert str(found.servername) == "27000@saved"
    assert palclient.save_servername("1@new", app="sketch") == Path(found.path)


@pytest.mark.usefixtures("facts")
@pytest.mark.parametrize("facts", DESKTOP_RELEASES[4:], indirect=True)
def test_the_copy_of_a_damaged_ini_file_is_neither_read_nor_overwritten():
    found = palclient.find_servername(app="plot")
    assert str(found.servername) == "1@again"
    path = Path(found.path)
    path.write_bytes(bytes(7))
    palclient.save_servername("1@new", app="plot")
    copies = {copy.suffix: copy.read_bytes() for copy in path.parent.glob(f"{path.name}.*")}
    assert copies == {".damaged": bytes(32), ".damaged1": bytes(7)}


@pytest.mark.parametrize("commit", DESKTOP_RELEASES)
def test_a_request_gets_its_license(commit):
    """With all that it asks for."""
    path = STORED_FIXTURES_DIR / commit / "server" / "request.json"
    asked, servers = json.loads(path.read_text()), [Server.from_request(path)]
    features = [Feature("F", seats=1)]
    text = issue_license(PublisherKey.generate(), vendor="v", features=features, servers=servers)
    assert f"SERVER lic1 {asked['hostid']} 27001 KEY={asked['key']}" in text


@pytest.mark.parametrize("commit", DESKTOP_RELEASES)
def test_a_released_program_uses_what_is_issued_and_installed_today(
    commit, local_license, tmp_path
):
    """0.3.0 refuses the line with a ``trial_id``, which costs none of the others."""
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
    said = release_source(commit).run(
        "local_licenses", *arguments, cwd=tmp_path, **home_environment(tmp_path)
    )
    more = str(last_day) if commit in SETTINGS_FILE_RELEASES else "not-local"
    assert said.split() == [str(last_day), str(last_day), more]


@pytest.mark.parametrize("commit", DESKTOP_RELEASES)
def test_a_license_is_refused_for_the_cause_that_a_release_names(commit, tmp_path):
    """Programs choose their next step by ``cause``."""
    key, terms = new_key(), "v 1.0 permanent uncounted HOSTID="
    lines = [
        make_signed_license(key, "", f"FEATURE A {terms}0200DEADBEEF"),
        make_signed_license(key, "", f"FEATURE B {terms}ANY START=1-jan-2999"),
        make_signed_license(key, "", f"FEATURE C {terms}ANY".replace("permanent", "1-jan-2020")),
        make_signed_license(key, "", f"FEATURE D {terms}ANY").replace("v 1.0", "v 2.0"),
        make_signed_license(key, "", f"FEATURE E {terms}ANY PLATFORMS=x"),
        make_signed_license(new_key(), "", f"FEATURE F {terms}ANY"),
    ]
    (tmp_path / "a.lic").write_text("\n".join(lines))
    asked = "a.lic", key.public.hex(), *"ABCDEFG"
    old, new = (
        source.run("local_licenses", *asked, cwd=tmp_path, **home_environment(tmp_path))
        for source in (release_source(commit), CURRENT_SOURCE)
    )
    assert len(set(old.split())) == 7
    assert new == old
