"""The terms passed to ``license new`` reach the lease: vendor string, expiry and DUP_GROUP."""

from datetime import date

import pytest

from fakeserver import FakeTriad
from palclient import Client, Holder, SeatsTaken, cli, read_license_file
from tests.support.processes.children import SLOW_HEARTBEAT_S

BASE_FLAGS = ["--servers", "1@a,1@b,1@c", "--hostids", "ANY,ANY,ANY", "--feature", "X=1"]
VENDOR_STRING = "Größe=XL; FEATURE #2 \\"


@pytest.fixture
def license_path(tmp_path, monkeypatch):
    """The path for a new license. Also redirects the storage of borrowed seats to ``tmp_path``."""
    for name in ("HOME", "XDG_STATE_HOME", "WIN_PD_OVERRIDE_LOCAL_APPDATA"):
        monkeypatch.setenv(name, str(tmp_path))
    return tmp_path / "new.lic"


@pytest.mark.parametrize("signed", [False, True])
def test_floating_and_borrowed_leases_follow_license_terms(license_path, signed):
    """The terms given to `license new` apply to a floating seat, and still apply once borrowed."""
    terms = ["--vendor-string", VENDOR_STRING, "--dup-group", "uh", "--expires", "2999-01-31"]
    assert (
        cli.main(["license", "new", str(license_path), *BASE_FLAGS, *terms, "--borrow", "1"]) == 0
    )
    expected_terms = date(2999, 1, 31), VENDOR_STRING

    with FakeTriad(
        license_file=license_path,
        ports=(0, 0, 0),
        in_process=True,
        signed=signed,
        heartbeat_s=SLOW_HEARTBEAT_S,
    ) as triad:
        key_options = {"publisher_keys": triad.publisher_keys} if signed else {}
        with Client(triad.servername, **key_options) as client:
            # "--dup-group uh" lets one user on one host share the only seat, and borrow it too.
            with client.checkout("X"), client.checkout("X") as second_lease:
                assert (second_lease.license_expires, second_lease.vendor_string) == expected_terms
                client.borrow("X", for_s=600)
                assert second_lease.valid is True
                assert client.usage()[0].in_use == 1

            # Another user cannot share that seat.
            other_client = Client(
                triad.servername, holder=Holder(user="bob", host="pc"), **key_options
            )
            with other_client, pytest.raises(SeatsTaken):
                other_client.checkout("X", offline="never")
        servername = triad.servername

    # The triad has stopped, so the terms must come from the stored borrowed seat.
    with (
        Client(servername, **key_options) as offline_client,
        offline_client.checkout("X", timeout=0) as lease,
    ):
        assert lease.is_borrowed
        assert (lease.license_expires, lease.vendor_string) == expected_terms


@pytest.mark.parametrize("hostids", ["0a01\n0b02\n", "0a01\r\n0b02", "0a01 0b02", '"0a01 0b02"'])
def test_multiple_host_ids_are_written_to_one_server_line(license_path, hostids):
    """``--hostids "$(palclient license hostid)"`` passes one line per network adapter."""
    flags = ["--feature", "X=1", "--servers", "27005@a", "--hostids", hostids]
    assert cli.main(["license", "new", str(license_path), *flags]) == 0
    (server,) = read_license_file(license_path).servers
    assert server.hostid == "0a01 0b02"
    assert server.port == 27005


@pytest.mark.parametrize(
    "flags",
    [
        ("--vendor-string", 'a" OVERDRAFT="9'),
        ("--vendor-string", "a\nb"),
        ("--dup-group", "USER"),
        ("--feature", "Y=1\n2"),
    ],
)
def test_license_new_rejects_value_that_would_corrupt_file(license_path, flags):
    with pytest.raises(SystemExit) as caught:
        # The CLI may return its exit code, or raise it through argparse.
        raise SystemExit(cli.main(["license", "new", str(license_path), *BASE_FLAGS, *flags]))
    assert caught.value.code == 2
    assert license_path.exists() is False
