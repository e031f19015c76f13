"""Checkout errors point out local causes: a stale saved server, or a seat held by this process."""

import asyncio
import json
import pickle
import shutil

import pytest

import palclient
from fakeserver import FakeTriad
from palclient import AsyncClient, Client, NoServerReachable, SeatsTaken, cli
from palclient.config import find_site_config
from tests.support.ports import closed_port
from tests.support.processes.children import SLOW_HEARTBEAT_S, WAIT_TIMEOUT_S
from tests.support.processes.servers import ServerProcess

pytestmark = pytest.mark.real

KEY = "an-access-key-of-the-site"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with ServerProcess(tmp_path_factory.mktemp("server")) as server:
        server.write_license(ONE="permanent 1", TWO="permanent 2", OTHER="permanent 1")
        yield server.start()


@pytest.fixture
def conflicting_ini_files(server, tmp_path, monkeypatch):
    """Yield (site INI, user INI). Only the site's file names the running server.

    This imitates a server migration that missed the user's file, which takes precedence.
    """
    # Move both configuration directories into tmp_path, on Linux and on Windows.
    for names, directory in (
        (("XDG_CONFIG_HOME", "WIN_PD_OVERRIDE_LOCAL_APPDATA"), "user"),
        (("XDG_CONFIG_DIRS", "WIN_PD_OVERRIDE_COMMON_APPDATA"), "site"),
    ):
        for name in names:
            monkeypatch.setenv(name, str(tmp_path / directory))

    with closed_port() as port:
        old_servername = f"{port}@127.0.0.1"
        site_ini = tmp_path / "site/palclient/palclient.ini"
        site_ini.parent.mkdir(parents=True)
        site_ini.write_text(f"[License]\nSERVERNAME={old_servername}\n")
        user_ini = palclient.save_servername(old_servername)
        # The administrator updates only the site's file.
        assert cli.main(["redirect", str(site_ini), "--to", server.servername]) == 0
        yield site_ini, user_ini


@pytest.mark.long(each_python=True)
def test_unreachable_error_explains_that_user_ini_overrides_site_server(
    server, conflicting_ini_files
):
    site_ini, user_ini = conflicting_ini_files
    with Client(timeout=0) as client, pytest.raises(NoServerReachable) as raised:
        client.checkout("ONE")
    # The explanation must survive pickling.
    error = pickle.loads(pickle.dumps(raised.value))  # noqa: S301
    assert f"{site_ini} sets SERVERNAME={server.servername}, but the user's file {user_ini}" in str(
        error
    )
    assert server.servername in error.user_message
    assert "network" not in error.user_message

    # Following the advice fixes the problem.
    user_ini.write_text(user_ini.read_text().replace("SERVERNAME", ";SERVERNAME"))
    with Client() as client, client.checkout("ONE") as lease:
        assert lease.valid


def test_unreachable_error_omits_site_ini_if_it_sets_same_server(conflicting_ini_files):
    """If both INI files name the same stopped server, the user's file is not the cause."""
    site_ini, user_ini = conflicting_ini_files
    site_ini.write_text(user_ini.read_text())
    with Client(timeout=0) as client, pytest.raises(NoServerReachable) as raised:
        client.checkout("ONE")
    assert str(site_ini) not in str(raised.value)
    assert "network" in raised.value.user_message


@pytest.fixture
def ini_paths(conflicting_ini_files):
    """Return (site INI, user INI) as the user saved it before the site had a file."""
    site_ini, user_ini = conflicting_ini_files
    user_ini.write_text(site_ini.read_text())
    return site_ini, user_ini


def append_lines(path, *lines):
    path.write_text("\n".join([path.read_text().rstrip(), *lines, ""]))


def checkout_error(error_class, **options):
    with Client(timeout=0, **options) as client, pytest.raises(error_class) as raised:
        client.checkout("ONE")
    return raised.value


@pytest.fixture(scope="module")
def secure_triad():
    with FakeTriad(
        {"ONE": 1}, in_process=True, tls=True, access_key=KEY, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


@pytest.fixture
def secure_site(secure_triad, ini_paths):
    """Return (site INI, user INI). Both name the triad, but only the site's has its settings."""
    for path in ini_paths:
        path.write_text(f"[License]\nSERVERNAME={secure_triad.servername}\n")
    append_lines(ini_paths[0], f"CAFILE={secure_triad.ca_file}", f"LICENSE_ACCESS_KEY={KEY}")
    return ini_paths


@pytest.mark.long
@pytest.mark.parametrize("user_line", ["", "TLS=yes"])
def test_error_config_and_doctor_name_site_file_with_hidden_tls(secure_site, user_line, capsys):
    site_ini, user_ini = secure_site
    append_lines(user_ini, user_line)
    error = checkout_error(NoServerReachable)
    cli.main(["config"])
    checks = palclient.doctor().checks
    failure = next(check for check in checks if check.reason)
    for advice in (error.advice, *(check.advice for check in checks)):
        assert "TLS=yes" not in advice
    for text in (error.advice, capsys.readouterr().err, failure.found):
        assert f"{site_ini} has TLS settings" in text
        assert f"remove the SERVERNAME line from {user_ini}" in text
    # The dialog would offer these as different servers.
    assert find_site_config(palclient.find_servername()) is None
    assert "different" not in error.user_message

    user_ini.write_text("[License]\n")
    with Client() as client, client.checkout("ONE") as lease:
        assert lease.valid


@pytest.mark.long
def test_own_ca_file_does_not_hide_site_tls(secure_triad, secure_site, capsys):
    site_ini, user_ini = secure_site
    shutil.copy(secure_triad.ca_file, user_ini.with_name("copy.pem"))
    append_lines(user_ini, "CAFILE=copy.pem", f"LICENSE_ACCESS_KEY={KEY}")
    cli.main(["config"])
    assert str(site_ini) not in capsys.readouterr().err
    assert "PAL-D02" not in [check.code for check in palclient.doctor().checks if check.reason]


@pytest.mark.long
def test_hidden_tls_is_not_blamed_for_refused_connections(secure_triad, conflicting_ini_files):
    site_ini, user_ini = conflicting_ini_files
    servers = f"[License]\nSERVERNAME={palclient.find_servername().servername}\n"
    site_ini.write_text(f"{servers}CAFILE={secure_triad.ca_file}\n")
    user_ini.write_text(f"{servers}TLS=yes\n")
    assert str(site_ini) not in checkout_error(NoServerReachable).advice
    assert next(check.code for check in palclient.doctor().checks if check.reason) == "PAL-D04"


@pytest.mark.long
def test_site_tls_is_not_blamed_if_argument_or_variable_overrides_it(secure_site, monkeypatch):
    site_ini, _ = secure_site
    assert str(site_ini) not in checkout_error(NoServerReachable, tls=False).advice
    monkeypatch.setenv("PALCLIENT_TLS", "no")
    assert str(site_ini) not in checkout_error(NoServerReachable).advice


@pytest.mark.long
@pytest.mark.filterwarnings("ignore:.*CAFILE is ignored")
def test_error_names_tls_line_that_servername_variable_bypasses(
    secure_triad, secure_site, monkeypatch
):
    site_ini, user_ini = secure_site
    user_ini.unlink()
    monkeypatch.setenv("PALCLIENT_SERVERNAME", secure_triad.servername)
    assert f"{site_ini}, line 3" in checkout_error(NoServerReachable).advice


@pytest.mark.long
def test_rejected_key_advice_names_site_file_that_user_inherits(secure_site):
    site_ini, user_ini = secure_site
    site_ini.write_text(site_ini.read_text().replace(KEY, "the-outdated-access-key"))
    append_lines(user_ini, "LICENSE_SITE_SETTINGS=yes", f"LICENSE_ACCESS_KEY={KEY}")
    assert f"comes from {site_ini}, line 4." in checkout_error(palclient.CheckoutDenied).advice
    failure = next(check for check in palclient.doctor().checks if check.reason == "unauthorized")
    assert f"comes from {site_ini}, line 4." in failure.found


def test_config_and_doctor_report_site_server_overridden_by_user_ini(
    server, conflicting_ini_files, capsys
):
    site_ini, _ = conflicting_ini_files
    capsys.readouterr()
    assert cli.main(["config"]) == 0
    assert f"{site_ini} sets SERVERNAME={server.servername}" in capsys.readouterr().err

    assert cli.main(["config", "--json"]) == 0
    overridden = json.loads(capsys.readouterr().out)["overridden"]
    assert overridden == {"path": str(site_ini), "servername": server.servername}

    assert cli.main(["doctor", "--json"]) == 1
    checks = json.loads(capsys.readouterr().out)["checks"]
    first_failure = next(check for check in checks if check["verdict"] == "failure")
    # "hidden" means that the servers in use are unreachable, and override another setting.
    assert first_failure["reason"] == "hidden"
    assert server.servername in first_failure["found"]
    assert "the user's SERVERNAME line" in first_failure["advice"]


def get_seats_taken_advice(client, feature):
    with pytest.raises(SeatsTaken) as raised:
        client.checkout(feature)
    return raised.value.advice


def test_denial_advice_says_that_this_process_holds_only_seat(server):
    with palclient.checkout("ONE", servers=server.servername):
        with pytest.raises(SeatsTaken) as raised:
            palclient.checkout("ONE", servers=server.servername)
        advice = raised.value.advice
        assert "This process already has a seat of ONE" in advice
        assert "palclient.seat()" in advice
        assert "Wait for a seat" not in advice

        async def checkout_with_another_client():
            async with AsyncClient(f"{server.port}@localhost") as client:
                await client.checkout("ONE")

        with pytest.raises(SeatsTaken, match="already has a seat"):
            asyncio.run(checkout_with_another_client())


def test_denial_advice_ignores_released_seats_and_other_pools(server, tmp_path):
    with Client(server.servername) as client, client.checkout("OTHER"):
        # TWO has two seats. Another user holds one, and this process the other.
        other_checkout_ids = [server.checkout(feature="TWO").body["id"]]
        with client.checkout("TWO"):
            advice = get_seats_taken_advice(client, "TWO")
            assert "already has a seat" in advice
            assert "Wait for a seat" in advice

        # Now the other user holds both. This process has seats only in other pools.
        other_checkout_ids.append(server.checkout(feature="TWO").body["id"])
        with ServerProcess(tmp_path) as second_server:
            second_server.write_license(TWO="permanent 1")
            with (
                Client(second_server.start().servername) as second_client,
                second_client.checkout("TWO"),
            ):
                assert get_seats_taken_advice(client, "TWO").startswith("Wait for a seat")

    for checkout_id in other_checkout_ids:
        server.checkin(checkout_id)
