"""Checkouts and the dialog after an installer has written an empty SERVERNAME."""

import pytest
import trustme

from palclient import ServerNameError, checkout, find_servername
from palclient.dialog.controller.dialog_controller import ButtonAction, PageKind
from palclient.issuing import Feature
from tests.support.fixtures.dialogs import start_signed_server, wait_for_lease, wait_for_page
from tests.support.fixtures.user_settings import write_ini_file

pytestmark = [pytest.mark.real, pytest.mark.usefixtures("settings_environ")]

ACCESS_KEY = "the-key-of-the-site-0123"


@pytest.fixture(autouse=True)
def installed_ini(tmp_path, monkeypatch):
    """The application's INI file, in which the installer has left SERVERNAME empty."""
    clients = {}
    monkeypatch.setattr("palclient.client.default_clients._default_clients", clients)
    yield write_ini_file(tmp_path / "application", b"[License]\nSERVERNAME=\n", "palclient.ini")
    for client in clients.values():
        client.close()


@pytest.mark.parametrize("ini_source", ["search", "argument", "variable"])
def test_empty_servername_falls_back_to_trial_if_one_exists(
    local_license, installed_ini, settings_environ, ini_source
):
    ini = installed_ini if ini_source == "argument" else None
    settings_environ["PALCLIENT_INI"] = str(installed_ini) if ini_source == "variable" else ""
    with pytest.raises(ServerNameError):
        checkout("F", ini=ini, **local_license.arguments)

    local_license.write_trial("F", shipped=True)
    with checkout("F", ini=ini, **local_license.arguments) as lease:
        assert lease.grant.is_local


@pytest.mark.long(each_python=True)
def test_empty_application_servername_does_not_hide_site_server(open_dialog, server, tmp_path):
    write_ini_file(
        tmp_path / "site", f"[License]\nSERVERNAME={server.start().servername}\n".encode()
    )
    with wait_for_lease(open_dialog()):
        assert server.pool()["in_use"] == 1


@pytest.mark.parametrize("value", ["", "1@a;2@b;3@c"], ids=["empty", "mistyped"])
def test_refresh_raises_and_keeps_seat_if_servername_becomes_unusable(
    server, installed_ini, local_license, value
):
    """No other file names a server, and the trial must not replace the seat."""
    start_signed_server(server, local_license, Feature("F", seats=1))
    local_license.write_trial("F", shipped=True)
    installed_ini.write_text(f"[License]\nSERVERNAME={server.servername}\n")

    with checkout("F", **local_license.arguments) as lease:
        installed_ini.write_text(f"[License]\nSERVERNAME={value}\n")
        with pytest.raises(ServerNameError):
            lease.refresh()
        assert lease.valid is True
        assert lease.is_local is False
        assert server.pool()["in_use"] == 1


@pytest.mark.long(each_python=True)
def test_dialog_saves_server_and_keeps_installer_settings(
    open_dialog, server, installed_ini, tmp_path
):
    """An installer has set the CA file and access key, but left SERVERNAME for the user to enter.

    The server requires both settings, so a checkout fails if saving its name loses either.
    """
    authority = trustme.CA()
    authority.cert_pem.write_to_path(installed_ini.with_name("ca.pem"))
    certificate = authority.issue_cert("127.0.0.1")
    certificate.private_key_and_cert_chain_pem.write_to_path(tmp_path / "tls.pem")
    (tmp_path / "keys").write_text(ACCESS_KEY)
    server.start("--tls-cert", tmp_path / "tls.pem", "--access-keys", tmp_path / "keys")
    installed_ini.write_text(
        f"[License]\nSERVERNAME=\nCAFILE=ca.pem\nLICENSE_ACCESS_KEY={ACCESS_KEY}\n"
    )

    dialog = open_dialog()
    page = wait_for_page(dialog, PageKind.SERVER)
    assert not page.problem
    # There is no warning that the server "is set elsewhere" and cannot be saved.
    assert "elsewhere" not in str(page)
    dialog.press(ButtonAction.CONNECT, server.servername)
    wait_for_lease(dialog).checkin()

    assert str(find_servername().servername) == server.servername
    with checkout("F") as lease:
        assert lease.valid
