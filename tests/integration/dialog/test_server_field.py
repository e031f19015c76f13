"""The dialog's field for the server, without a window: TLS, access keys, triads, mailed names."""
# ruff: noqa: F811 - fixtures

import pytest
import trustme

from fakeserver import FakeTriad
from palclient import checkout, find_servername
from palclient.dialog.controller.dialog_controller import ButtonAction, PageKind
from palclient.dialog.services.server_input import parse_server_input
from tests.support.fixtures.dialogs import (  # noqa: F401
    environ,
    open_dialog,
    server,
    wait_for_lease,
    wait_for_page,
    write_site_servername,
)
from tests.support.processes.children import SLOW_HEARTBEAT_S
from tests.support.processes.servers import ServerProcess

pytestmark = pytest.mark.real

KEY = "the-key-of-the-site-0123"
NO_TLS = "does not offer a secure connection"


@pytest.fixture
def certificate(tmp_path):
    """Return the flags of a server with TLS; ca.pem is its authority."""
    authority, pem = trustme.CA(), tmp_path / "tls.pem"
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    return "--tls-cert", pem


@pytest.fixture
def trusted(certificate, tmp_path, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    return certificate


@pytest.fixture
def keyed(tmp_path):
    (keys := tmp_path / "keys").write_text(KEY)
    return "--access-keys", keys


def connect(dialog, text):
    dialog.press(ButtonAction.CHANGE_SERVER)
    wait_for_page(dialog, PageKind.SERVER)
    dialog.press(ButtonAction.CONNECT, text)
    return dialog


@pytest.mark.parametrize(
    "form", ["{port}@127.0.0.1", "https://127.0.0.1:{port}/", "https://127.0.0.1:{port}/console/"]
)
def test_tls_is_found_and_saved(open_dialog, server, trusted, form):
    wait_for_lease(connect(open_dialog(), form.format(port=server.start(*trusted).port))).checkin()
    assert find_servername().tls.wanted
    checkout("F").checkin()


def test_tls_is_preferred_while_the_server_still_allows_plain(open_dialog, server, trusted):
    wait_for_lease(
        connect(open_dialog(), server.start(*trusted, "--allow-plain").servername)
    ).checkin()
    assert find_servername().tls.wanted


def test_tls_is_found_for_the_server_in_force_and_for_one_that_starts_late(
    open_dialog, server, trusted, tmp_path
):
    write_site_servername(tmp_path, server.servername)
    dialog = connect(open_dialog(timeout=0.2), server.servername)
    wait_for_page(dialog, PageKind.NO_RESPONSE)
    server.start(*trusted)
    wait_for_lease(dialog).checkin()
    assert find_servername().tls.wanted


def test_an_unknown_certificate_is_named_and_not_the_network(
    open_dialog, server, certificate, tmp_path
):
    dialog = connect(open_dialog(timeout=0), server.start(*certificate).servername)
    wait_for_page(dialog, PageKind.NO_RESPONSE, "an authority that this computer does not trust")
    assert not (tmp_path / "user").exists()


@pytest.mark.parametrize("by", ["address", "file", "lines"])
def test_tls_is_never_turned_off(open_dialog, server, tmp_path, by):
    text = f"https://127.0.0.1:{server.start().port}"
    if by == "file":
        write_site_servername(tmp_path, "1@127.0.0.1", "TLS=yes")
        text = server.servername
    elif by == "lines":
        text = f"SERVERNAME={server.servername}\nTLS=yes"
    wait_for_page(connect(open_dialog(timeout=0), text), PageKind.REFUSED, NO_TLS)
    assert server.pool()["in_use"] == 0
    assert not (tmp_path / "user").exists()


def test_tls_stays_required_while_the_server_is_down(open_dialog, server):
    dialog = connect(open_dialog(timeout=0), f"https://127.0.0.1:{server.port}")
    wait_for_page(dialog, PageKind.NO_RESPONSE)
    server.start()
    dialog.press(ButtonAction.RETRY)
    wait_for_page(dialog, PageKind.REFUSED, NO_TLS)
    assert server.pool()["in_use"] == 0


def test_tls_stays_required_for_the_name_that_change_server_shows(open_dialog, server):
    dialog = connect(open_dialog(timeout=0), f"https://127.0.0.1:{server.start().port}")
    wait_for_page(dialog, PageKind.REFUSED, NO_TLS)
    dialog.press(ButtonAction.CHANGE_SERVER)
    dialog.press(ButtonAction.CONNECT, wait_for_page(dialog, PageKind.SERVER).server)
    wait_for_page(dialog, PageKind.REFUSED, NO_TLS)
    assert server.pool()["in_use"] == 0


def test_a_plain_server_is_refused_with_the_file_that_has_saved_tls(
    open_dialog, server, trusted, tmp_path
):
    lease = wait_for_lease(connect(open_dialog(), server.start(*trusted).servername))
    saved = (path := tmp_path / "user/palclient.ini").read_bytes()
    with ServerProcess(tmp_path / "plain") as plain:
        dialog = connect(open_dialog(lease), plain.start().servername)
        assert "date" not in wait_for_page(dialog, PageKind.SERVER, NO_TLS).problem
        details = dialog.press(ButtonAction.COPY_DETAILS)
        assert str(path) in details.partition(f"{plain.servername} does not support TLS")[2]
        assert lease.valid is True
        assert plain.pool()["in_use"] == 0
        assert path.read_bytes() == saved


def test_a_plain_server_in_force_is_not_blamed_on_the_date(open_dialog, server, tmp_path):
    write_site_servername(tmp_path, server.start().servername, "TLS=yes")
    assert "date" not in wait_for_page(open_dialog(timeout=0), PageKind.NO_RESPONSE, NO_TLS).text


def test_an_https_address_demands_tls_until_the_user_goes_back(open_dialog, server, tmp_path):
    write_site_servername(tmp_path, server.start().servername)
    dialog = connect(open_dialog(checkout("F")), f"https://127.0.0.1:{server.port}")
    dialog.press(ButtonAction.CONNECT, wait_for_page(dialog, PageKind.SERVER, NO_TLS).server)
    wait_for_page(dialog, PageKind.SERVER, NO_TLS)
    dialog.press(ButtonAction.BACK)
    assert not wait_for_page(connect(dialog, server.servername), PageKind.LEASE).problem


@pytest.mark.parametrize("is_typed", [True, False])
def test_an_access_key_is_asked_for_and_saved_once_it_is_right(
    open_dialog, server, keyed, tmp_path, is_typed
):
    server.start(*keyed)
    if not is_typed:
        write_site_servername(
            tmp_path, server.servername, "LICENSE_ACCESS_KEY=the-key-of-last-year"
        )
    dialog = connect(open_dialog(), server.servername) if is_typed else open_dialog()
    page = wait_for_page(dialog, PageKind.REFUSED, "Access key:")
    assert page.field.is_secret is True
    assert page.problem == ""
    dialog.press(ButtonAction.USE_ACCESS_KEY, "two words")
    wait_for_page(dialog, PageKind.REFUSED, "single word")
    dialog.press(ButtonAction.USE_ACCESS_KEY, "a-wrong-key-0123456789")
    assert (
        "did not accept this key"
        in wait_for_page(dialog, PageKind.REFUSED, "missing or incorrect").problem
    )
    assert not any("wrong-key" in each.read_text() for each in tmp_path.glob("user/*"))
    dialog.press(ButtonAction.USE_ACCESS_KEY, f" \u202aLICENSE_ACCESS_KEY={KEY}\u202c\n")
    wait_for_lease(dialog).checkin()
    checkout("F").checkin()


def test_the_lines_of_an_ini_file_can_be_pasted(open_dialog, server, keyed, trusted):
    name = server.start(*keyed, *trusted).servername
    lines = f"[License]\r\nSERVERNAME={name}\r\nTLS=yes\r\nLICENSE_ACCESS_KEY={KEY}\r\n"
    wait_for_lease(connect(open_dialog(), lines)).checkin()
    checkout("F").checkin()


def test_an_https_address_without_a_port_means_443():
    typed = parse_server_input("https://licenses.test/console")
    assert str(typed.servername) == "443@licenses.test"
    assert typed.tls is True


@pytest.fixture(scope="module")
def three():
    with FakeTriad(features={"F": 1}, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving()
        yield triad


@pytest.mark.parametrize("place", [0, 1])
def test_for_one_server_of_a_triad_all_three_are_offered(open_dialog, three, tmp_path, place):
    dialog = connect(open_dialog(), three.servername.split(",")[place])
    page = wait_for_page(dialog, PageKind.SERVER, "three-server cluster")
    assert page.server == three.servername
    assert not (tmp_path / "user").exists()
    dialog.press(page.default, page.server)
    wait_for_lease(dialog).checkin()
    assert str(find_servername().servername) == three.servername


def test_who_enters_the_one_server_again_gets_it(open_dialog, three):
    dialog = connect(open_dialog(), primary := three.servername.split(",")[0])
    wait_for_page(dialog, PageKind.SERVER, "three-server cluster")
    dialog.press(ButtonAction.CONNECT, primary)
    wait_for_lease(dialog).checkin()
    assert str(find_servername().servername) == primary


@pytest.mark.parametrize(
    "sent, offered",
    [
        ("27000@srv.test<mailto:27000@srv.test>", "27000@srv.test"),
        ("mailto:27000@srv.test", "27000@srv.test"),
        ("http://srv:27000/console/login", "27000@srv"),
        ("\u202a27000@srv\u202c", "27000@srv"),
        ("\u202anot a name\u202c", "not a name"),
    ],
)
def test_a_name_from_a_mail_is_offered_back(open_dialog, sent, offered):
    assert (
        wait_for_page(connect(open_dialog(), sent), PageKind.SERVER, "problem='Th").server
        == offered
    )
