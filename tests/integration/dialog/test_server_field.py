"""Entering a server in the dialog: TLS, access keys, triads and names pasted from email."""

import re
import shlex
import sys

import pytest
import trustme

from fakeserver import FakeTriad
from palclient import CheckoutDenied, checkout, cli, find_servername
from palclient.dialog.controller.dialog_controller import ButtonAction, PageKind
from palclient.dialog.services.server_input import parse_server_input
from tests.support.fixtures.dialogs import wait_for_lease, wait_for_page, write_site_servername
from tests.support.processes.children import SLOW_HEARTBEAT_S, WAIT_TIMEOUT_S
from tests.support.processes.servers import ServerProcess

pytestmark = [pytest.mark.real, pytest.mark.usefixtures("dialog_environ")]

ACCESS_KEY = "the-key-of-the-site-0123"
NO_TLS_MESSAGE = "does not offer a secure connection"


@pytest.fixture
def untrusted_tls_flags(tmp_path, monkeypatch):
    """Server flags that enable TLS with a certificate from a new CA, which is saved as ca.pem."""
    # Verify with OpenSSL, because the trust stores of Windows and macOS ignore SSL_CERT_FILE.
    monkeypatch.setitem(sys.modules, "truststore", None)
    authority = trustme.CA()
    pem = tmp_path / "tls.pem"
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    return "--tls-cert", pem


@pytest.fixture
def trusted_tls_flags(untrusted_tls_flags, tmp_path, monkeypatch):
    """Server flags that enable TLS with a certificate that the client trusts."""
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    return untrusted_tls_flags


@pytest.fixture
def access_key_flags(tmp_path):
    """Server flags that make it require an access key."""
    keys_file = tmp_path / "keys"
    keys_file.write_text(ACCESS_KEY)
    return "--access-keys", keys_file


def enter_server(dialog, text):
    dialog.press(ButtonAction.CHANGE_SERVER)
    wait_for_page(dialog, PageKind.SERVER)
    dialog.press(ButtonAction.CONNECT, text)
    return dialog


@pytest.mark.parametrize(
    "address_template",
    ["{port}@127.0.0.1", "https://127.0.0.1:{port}/", "https://127.0.0.1:{port}/console/"],
)
def test_tls_of_entered_server_is_detected_and_saved(
    open_dialog, server, trusted_tls_flags, address_template
):
    server.start(*trusted_tls_flags)
    dialog = enter_server(open_dialog(), address_template.format(port=server.port))
    wait_for_lease(dialog).checkin()
    assert find_servername().tls.wanted
    checkout("F").checkin()


def test_tls_is_preferred_if_server_also_allows_plain_http(open_dialog, server, trusted_tls_flags):
    server.start(*trusted_tls_flags, "--allow-plain")
    dialog = enter_server(open_dialog(), server.servername)
    wait_for_lease(dialog).checkin()
    assert find_servername().tls.wanted


@pytest.mark.long(each_python=True)
def test_tls_is_detected_when_reentered_site_server_starts_late(
    open_dialog, server, trusted_tls_flags, tmp_path
):
    """The user enters the site's server while it is down. The retry must detect and save TLS."""
    write_site_servername(tmp_path, server.servername)
    dialog = enter_server(open_dialog(timeout=2), server.servername)
    wait_for_page(dialog, PageKind.NO_RESPONSE)
    server.start(*trusted_tls_flags)
    wait_for_lease(dialog).checkin()
    assert find_servername().tls.wanted


def test_untrusted_certificate_is_reported_and_server_is_not_saved(
    open_dialog, server, untrusted_tls_flags, tmp_path
):
    dialog = enter_server(open_dialog(timeout=0), server.start(*untrusted_tls_flags).servername)
    wait_for_page(dialog, PageKind.NO_RESPONSE, "an authority that this computer does not trust")
    assert not (tmp_path / "user").exists()


@pytest.mark.parametrize("tls_required_by", ["address", "file", "lines"])
def test_required_tls_is_never_downgraded_for_plain_http_server(
    open_dialog, server, tmp_path, tls_required_by
):
    """TLS is required by an https:// address, the site's INI file, or pasted INI lines."""
    server_input = f"https://127.0.0.1:{server.start().port}"
    if tls_required_by == "file":
        write_site_servername(tmp_path, "1@127.0.0.1", "TLS=yes")
        server_input = server.servername
    elif tls_required_by == "lines":
        server_input = f"SERVERNAME={server.servername}\nTLS=yes"

    dialog = open_dialog(timeout=0)
    wait_for_page(enter_server(dialog, server_input), PageKind.REFUSED, NO_TLS_MESSAGE)
    assert server.pool()["in_use"] == 0
    # The server was not saved in the user's settings.
    assert not (tmp_path / "user").exists()


def test_https_address_still_requires_tls_on_retry_after_outage(open_dialog, server):
    dialog = enter_server(open_dialog(timeout=0), f"https://127.0.0.1:{server.port}")
    wait_for_page(dialog, PageKind.NO_RESPONSE)
    server.start()
    dialog.press(ButtonAction.RETRY)
    wait_for_page(dialog, PageKind.REFUSED, NO_TLS_MESSAGE)
    assert server.pool()["in_use"] == 0


def test_https_address_still_requires_tls_when_prefilled_name_is_submitted(open_dialog, server):
    dialog = enter_server(open_dialog(timeout=0), f"https://127.0.0.1:{server.start().port}")
    wait_for_page(dialog, PageKind.REFUSED, NO_TLS_MESSAGE)
    dialog.press(ButtonAction.CHANGE_SERVER)
    dialog.press(ButtonAction.CONNECT, wait_for_page(dialog, PageKind.SERVER).field.text)
    wait_for_page(dialog, PageKind.REFUSED, NO_TLS_MESSAGE)
    assert server.pool()["in_use"] == 0


def test_plain_server_is_rejected_naming_ini_file_that_requires_tls(
    open_dialog, server, trusted_tls_flags, tmp_path
):
    # Connecting to a TLS server saves the TLS requirement in the user's INI file.
    lease = wait_for_lease(enter_server(open_dialog(), server.start(*trusted_tls_flags).servername))
    user_ini = tmp_path / "user/palclient.ini"
    saved_content = user_ini.read_bytes()

    with ServerProcess(tmp_path / "plain") as plain_server:
        dialog = enter_server(open_dialog(lease), plain_server.start().servername)
        # Advice to check the computer's date applies only to certificate errors.
        assert "date" not in wait_for_page(dialog, PageKind.SERVER, NO_TLS_MESSAGE).problem
        details = dialog.press(ButtonAction.COPY_DETAILS)
        assert (
            str(user_ini) in details.partition(f"{plain_server.servername} does not support TLS")[2]
        )
        assert lease.valid is True
        assert plain_server.pool()["in_use"] == 0
        assert user_ini.read_bytes() == saved_content


def test_server_without_tls_is_not_reported_as_wrong_date(open_dialog, server, tmp_path):
    """Advice to check the computer's date applies only to certificate errors."""
    write_site_servername(tmp_path, server.start().servername, "TLS=yes")
    dialog = open_dialog(timeout=0)
    assert "date" not in wait_for_page(dialog, PageKind.NO_RESPONSE, NO_TLS_MESSAGE).text


def test_https_address_requires_tls_until_user_presses_back(open_dialog, server, tmp_path):
    write_site_servername(tmp_path, server.start().servername)
    dialog = enter_server(open_dialog(checkout("F")), f"https://127.0.0.1:{server.port}")
    # Submit the prefilled name again. The server supports only plain HTTP.
    page = wait_for_page(dialog, PageKind.SERVER, NO_TLS_MESSAGE)
    dialog.press(ButtonAction.CONNECT, page.field.text)
    wait_for_page(dialog, PageKind.SERVER, NO_TLS_MESSAGE)

    dialog.press(ButtonAction.BACK)
    assert not wait_for_page(enter_server(dialog, server.servername), PageKind.LEASE).problem


@pytest.mark.parametrize("is_server_entered", [True, False])
def test_dialog_prompts_for_access_key_and_saves_only_correct_one(
    open_dialog, server, access_key_flags, tmp_path, is_server_entered
):
    """The server needs a key. The user entered none, or the site's INI file has an outdated one."""
    server.start(*access_key_flags)
    if not is_server_entered:
        write_site_servername(
            tmp_path, server.servername, "LICENSE_ACCESS_KEY=the-key-of-last-year"
        )

    dialog = enter_server(open_dialog(), server.servername) if is_server_entered else open_dialog()
    page = wait_for_page(dialog, PageKind.REFUSED, "Access key:")
    assert page.field.is_secret is True
    assert page.problem == ""

    # A malformed key and a wrong key are rejected, and the wrong key is not saved.
    dialog.press(ButtonAction.USE_ACCESS_KEY, "two words")
    wait_for_page(dialog, PageKind.REFUSED, "single word")
    dialog.press(ButtonAction.USE_ACCESS_KEY, "a-wrong-key-0123456789")
    page = wait_for_page(dialog, PageKind.REFUSED, "missing or incorrect")
    assert "did not accept this key" in page.problem
    assert not any("wrong-key" in path.read_text() for path in tmp_path.glob("user/*"))

    # A pasted key may include the setting's name, whitespace and Unicode direction marks.
    dialog.press(ButtonAction.USE_ACCESS_KEY, f" \u202aLICENSE_ACCESS_KEY={ACCESS_KEY}\u202c\n")
    wait_for_lease(dialog).checkin()
    # A checkout without the dialog now finds the saved key.
    checkout("F").checkin()


@pytest.mark.long
def test_site_key_is_withheld_from_moved_server_until_user_enters_it(
    open_dialog, server, access_key_flags, tmp_path
):
    server.start(*access_key_flags)
    write_site_servername(tmp_path, "1@127.0.0.1", f"LICENSE_ACCESS_KEY={ACCESS_KEY}")

    dialog = enter_server(open_dialog(timeout=0), server.servername)
    wait_for_page(dialog, PageKind.REFUSED, "Access key:")
    with pytest.raises(CheckoutDenied, match="site-wide key is not sent"):
        checkout("F")

    dialog.press(ButtonAction.USE_ACCESS_KEY, ACCESS_KEY)
    wait_for_lease(dialog).checkin()
    checkout("F").checkin()


@pytest.mark.long
def test_license_window_asks_for_other_key_and_restores_site_key(
    open_dialog, server, access_key_flags, tmp_path
):
    other_key = "the-key-of-another-site"
    (tmp_path / "other-keys").write_text(other_key)
    server.start(*access_key_flags)
    write_site_servername(tmp_path, server.servername, f"LICENSE_ACCESS_KEY={ACCESS_KEY}")
    with ServerProcess(tmp_path / "other") as other_server, checkout("F") as lease:
        other_server.write_license(F="permanent 1")
        other_server.start("--access-keys", tmp_path / "other-keys")
        dialog = enter_server(open_dialog(lease), other_server.servername)
        wait_for_page(dialog, PageKind.REFUSED, "Access key:")
        dialog.press(ButtonAction.USE_ACCESS_KEY, other_key)
        wait_for_page(dialog, PageKind.LEASE)
        assert lease.master.port == other_server.port

        wait_for_page(enter_server(dialog, server.servername), PageKind.LEASE)
        assert lease.master.port == server.port
    checkout("F").checkin()


def test_pasted_ini_lines_configure_server_tls_and_access_key(
    open_dialog, server, access_key_flags, trusted_tls_flags
):
    servername = server.start(*access_key_flags, *trusted_tls_flags).servername
    lines = (
        f"[License]\r\nSERVERNAME={servername}\r\nTLS=yes\r\nLICENSE_ACCESS_KEY={ACCESS_KEY}\r\n"
    )
    wait_for_lease(enter_server(open_dialog(), lines)).checkin()
    checkout("F").checkin()


def test_https_address_defaults_to_port_443():
    parsed = parse_server_input("https://licenses.test/console")
    assert str(parsed.servername) == "443@licenses.test"
    assert parsed.tls is True


@pytest.fixture(scope="module")
def running_triad():
    with FakeTriad(features={"F": 1}, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


@pytest.mark.parametrize("node_index", [0, 1])
def test_entering_one_triad_node_suggests_all_three(
    open_dialog, running_triad, tmp_path, node_index
):
    dialog = enter_server(open_dialog(), running_triad.servername.split(",")[node_index])
    page = wait_for_page(dialog, PageKind.SERVER, "three-server cluster")
    assert page.field.text == running_triad.servername
    # Nothing is saved in the user's settings until the suggestion is accepted.
    assert not (tmp_path / "user").exists()

    dialog.press(page.default, page.field.text)
    wait_for_lease(dialog).checkin()
    assert str(find_servername().servername) == running_triad.servername


def test_entering_single_triad_node_again_declines_suggestion(open_dialog, running_triad):
    primary = running_triad.servername.split(",")[0]
    dialog = enter_server(open_dialog(), primary)
    wait_for_page(dialog, PageKind.SERVER, "three-server cluster")
    dialog.press(ButtonAction.CONNECT, primary)
    wait_for_lease(dialog).checkin()
    assert str(find_servername().servername) == primary


@pytest.mark.parametrize(
    "pasted_text, suggestion",
    [
        ("27000@srv.test<mailto:27000@srv.test>", "27000@srv.test"),
        ("mailto:27000@srv.test", "27000@srv.test"),
        ("http://srv:27000/console/login", "27000@srv"),
        ("\u202a27000@srv\u202c", "27000@srv"),
        ("\u202anot a name\u202c", "not a name"),
    ],
)
def test_server_name_mangled_by_email_is_cleaned_up_and_suggested(
    open_dialog, pasted_text, suggestion
):
    dialog = enter_server(open_dialog(), pasted_text)
    # Wait for an error message to appear in the page's repr.
    page = wait_for_page(dialog, PageKind.SERVER, "problem='Th")
    assert page.field.text == suggestion


@pytest.mark.long
def test_details_recommend_command_for_entered_server(open_dialog, server, capsys):
    server.write_license(OTHER="permanent 1")
    dialog = enter_server(open_dialog(), server.start().servername)
    wait_for_page(dialog, PageKind.REFUSED)
    [command] = re.findall("`palclient (.*)`", dialog.press(ButtonAction.COPY_DETAILS))
    assert cli.main(shlex.split(command)) == 0
    assert "OTHER: 0 of 1" in capsys.readouterr().out
