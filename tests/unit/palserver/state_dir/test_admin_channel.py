"""The file that tells a command how to reach the running server."""

import asyncio

import pytest

from palserver.state_dir.admin_channel import (
    ADMIN_FILE,
    ServerNotRunningError,
    accept_commands,
    send_command,
)


@pytest.mark.parametrize("text", ["[]", "null", "7", '"port"', "{}", "{"])
def test_corrupt_admin_file_raises_server_not_running(tmp_path, text):
    (tmp_path / ADMIN_FILE).write_text(text)
    with pytest.raises(ServerNotRunningError, match="No palserver is running"):
        send_command(tmp_path, "served")


def test_stale_admin_file_is_replaced_at_startup_and_deleted_at_shutdown(tmp_path):
    admin_file = tmp_path / ADMIN_FILE
    admin_file.write_text("left by a crash")

    async def start_and_stop():
        async with accept_commands(tmp_path, execute=None):
            assert "port" in admin_file.read_text()

    asyncio.run(start_and_stop())
    assert not admin_file.exists()
