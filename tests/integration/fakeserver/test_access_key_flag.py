"""``--access-key`` of the commands that run the fake."""

import pytest

from palclient import CheckoutDenied, Client
from tests.support.processes.children import SLOW_HEARTBEAT_S, WAIT_TIMEOUT_S, PythonProcess

pytestmark = pytest.mark.real

KEY = "key-0123456789abcdef"


@pytest.mark.parametrize("command", ["palclient triad", "fakeserver"])
@pytest.mark.long
def test_the_commands_of_the_fake_demand_a_key_and_print_it_as_ini(tmp_path, command):
    flags = "--feature=X=1", f"--heartbeat={SLOW_HEARTBEAT_S}", f"--access-key={KEY}"
    with PythonProcess(*command.split(), *flags, module=True) as child:
        lines = [child.wait_for_line(name) for name in ("SERVERNAME=", "LICENSE_ACCESS_KEY=")]
        (ini := tmp_path / "a.ini").write_text("\n".join(["[Network]", *lines]))
        with Client(ini=ini) as client, client.checkout("X", timeout=WAIT_TIMEOUT_S) as lease:
            assert lease.valid
        with Client(ini=ini, access_key="other") as client, pytest.raises(CheckoutDenied) as denied:
            client.checkout("X", timeout=WAIT_TIMEOUT_S)
        assert denied.value.reason == "unauthorized"
