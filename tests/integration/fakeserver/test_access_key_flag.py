"""The ``--access-key`` option of the commands that run a fake triad."""

import pytest

from palclient import CheckoutDenied, Client
from tests.support.processes.children import SLOW_HEARTBEAT_S, WAIT_TIMEOUT_S, PythonProcess

pytestmark = pytest.mark.real

ACCESS_KEY = "key-0123456789abcdef"


@pytest.mark.parametrize("command", ["palclient triad", "fakeserver"])
@pytest.mark.long
def test_access_key_is_printed_as_ini_setting_and_enforced(tmp_path, command):
    flags = "--feature=X=1", f"--heartbeat={SLOW_HEARTBEAT_S}", f"--access-key={ACCESS_KEY}"
    with PythonProcess(*command.split(), *flags, module=True) as child:
        ini_lines = [
            child.wait_for_line(prefix) for prefix in ("SERVERNAME=", "LICENSE_ACCESS_KEY=")
        ]
        ini = tmp_path / "a.ini"
        ini.write_text("\n".join(["[Network]", *ini_lines]))

        with Client(ini=ini) as client, client.checkout("X", timeout=WAIT_TIMEOUT_S) as lease:
            assert lease.valid

        with (
            Client(ini=ini, access_key="other") as client,
            pytest.raises(CheckoutDenied) as exc_info,
        ):
            client.checkout("X", timeout=WAIT_TIMEOUT_S)
        assert exc_info.value.reason == "unauthorized"
