"""The dialog's field for the server, against three servers that want an access key."""

from palclient import checkout, find_servername
from palclient.dialog.controller.dialog_controller import ButtonAction, DialogController, PageKind
from tests.support.fixtures.dialogs import environ, wait_for_lease, wait_for_page  # noqa: F401

KEY = "the-key-of-the-site-0123"


def test_one_name_leads_to_all_three_and_then_to_the_key(triad, tmp_path):
    (keys := tmp_path / "keys").write_text(KEY)
    for node in triad.nodes:
        node.command += ["--access-keys", keys]
    triad.start()
    with DialogController("F", None, {}) as dialog:
        for node in triad.nodes:
            dialog.press(ButtonAction.CONNECT, node.servername)
            assert (
                wait_for_page(dialog, PageKind.SERVER, "three-server cluster").server
                == triad.servername
            )
        dialog.press(ButtonAction.CONNECT, triad.servername)
        wait_for_page(dialog, PageKind.REFUSED, "Access key:")
        dialog.press(ButtonAction.USE_ACCESS_KEY, KEY)
        wait_for_lease(dialog).checkin()
    assert str(find_servername().servername) == triad.servername
    checkout("F").checkin()
