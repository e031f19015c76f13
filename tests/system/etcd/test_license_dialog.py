"""The license dialog's server field, against a triad that requires an access key."""

import pytest

from palclient import checkout, find_servername
from palclient.dialog.controller.dialog_controller import ButtonAction, DialogController, PageKind
from tests.support.fixtures.dialogs import wait_for_lease, wait_for_page

pytestmark = pytest.mark.usefixtures("dialog_environ")

ACCESS_KEY = "the-key-of-the-site-0123"


def test_dialog_expands_one_server_to_triad_then_prompts_for_access_key(triad, tmp_path):
    """When the user enters any one server of a triad, the dialog suggests all three."""
    key_file = tmp_path / "keys"
    key_file.write_text(ACCESS_KEY)
    for node in triad.nodes:
        node.command += ["--access-keys", key_file]
    triad.start()

    with DialogController("F", None, {}) as dialog:
        for node in triad.nodes:
            dialog.press(ButtonAction.CONNECT, node.servername)
            assert (
                wait_for_page(dialog, PageKind.SERVER, "three-server cluster").field.text
                == triad.servername
            )

        # The user accepts the suggestion, and the servers require an access key.
        dialog.press(ButtonAction.CONNECT, triad.servername)
        wait_for_page(dialog, PageKind.REFUSED, "Access key:")
        dialog.press(ButtonAction.USE_ACCESS_KEY, ACCESS_KEY)
        wait_for_lease(dialog).checkin()

    # The dialog has saved both the servers and the key.
    assert str(find_servername().servername) == triad.servername
    checkout("F").checkin()
