"""The file that tells a command how to reach the running server."""

import pytest

from palserver.state_dir.admin_channel import ADMIN_FILE, ServerNotRunningError, send_command


@pytest.mark.parametrize("text", ["[]", "null", "7", '"port"', "{}", "{"])
def test_corrupt_admin_file_raises_server_not_running(tmp_path, text):
    (tmp_path / ADMIN_FILE).write_text(text)
    with pytest.raises(ServerNotRunningError, match="No palserver is running"):
        send_command(tmp_path, "served")
