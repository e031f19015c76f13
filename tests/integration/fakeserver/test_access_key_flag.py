"""``--access-key`` of the commands that run the fake."""

import pytest

from palclient import CheckoutDenied, Client
from tests.support.processes.children import LIMIT_S, STEADY_S, Child

pytestmark = pytest.mark.real

KEY = "key-0123456789abcdef"


@pytest.mark.parametrize("command", ["palclient triad", "fakeserver"])
@pytest.mark.long
def test_the_commands_of_the_fake_demand_a_key_and_print_it_as_ini(tmp_path, command):
    flags = "--feature=X=1", f"--heartbeat={STEADY_S}", f"--access-key={KEY}"
    with Child(*command.split(), *flags, module=True) as child:
        lines = [child.wait_for(name) for name in ("SERVERNAME=", "LICENSE_ACCESS_KEY=")]
        (ini := tmp_path / "a.ini").write_text("\n".join(["[Network]", *lines]))
        with Client(ini=ini) as client, client.checkout("X", timeout=LIMIT_S) as lease:
            assert lease.valid
        with Client(ini=ini, access_key="other") as client, pytest.raises(CheckoutDenied) as denied:
            client.checkout("X", timeout=LIMIT_S)
        assert denied.value.reason == "unauthorized"
