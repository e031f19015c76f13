"""From ``license new`` to the lease: vendor string, expiry and DUP_GROUP."""

from datetime import date

import pytest

from fakeserver import FakeTriad
from palclient import Client, Holder, SeatsTaken, cli, read_license_file

NEW = ["--servers", "1@a,1@b,1@c", "--hostids", "ANY,ANY,ANY", "--feature", "X=1"]
TEXT = "Größe=XL; FEATURE #2 \\"


@pytest.fixture
def path(tmp_path, monkeypatch):
    """Where to write a license. Borrowed seats are kept beside it."""
    for name in ("HOME", "XDG_STATE_HOME", "WIN_PD_OVERRIDE_LOCAL_APPDATA"):
        monkeypatch.setenv(name, str(tmp_path))
    return tmp_path / "new.lic"


@pytest.mark.parametrize("signed", [False, True])
def test_leases_and_borrowed_seats_have_the_terms_of_the_license(path, signed):
    """Two windows share the only seat, which then becomes their loan."""
    terms = ["--vendor-string", TEXT, "--dup-group", "uh", "--expires", "2999-01-31"]
    assert cli.main(["license", "new", str(path), *NEW, *terms, "--borrow", "1"]) == 0
    expected = date(2999, 1, 31), TEXT
    with FakeTriad(license_file=path, ports=(0, 0, 0), in_process=True, signed=signed) as triad:
        trust = {"publisher_keys": triad.publisher_keys} if signed else {}
        with Client(triad.servername, **trust) as client:
            with client.checkout("X"), client.checkout("X") as second:
                assert (second.license_expires, second.vendor_string) == expected
                client.borrow("X", for_s=600)
                assert second.valid is True
                assert client.usage()[0].in_use == 1
            other = Client(triad.servername, holder=Holder(user="bob", host="pc"), **trust)
            with other, pytest.raises(SeatsTaken):
                other.checkout("X", offline="never")
        servername = triad.servername
    with Client(servername, **trust) as away, away.checkout("X", timeout=0) as lease:
        assert lease.is_borrowed
        assert (lease.license_expires, lease.vendor_string) == expected


@pytest.mark.parametrize("hostids", ["0a01\n0b02\n", "0a01\r\n0b02", "0a01 0b02", '"0a01 0b02"'])
def test_the_host_ids_of_two_adapters_stay_on_one_server_line(path, hostids):
    """As ``--hostids "$(palclient license hostid)"`` passes them."""
    words = [*NEW, "--servers", "27005@a", "--hostids", hostids]
    assert cli.main(["license", "new", str(path), *words]) == 0
    (server,) = read_license_file(path).servers
    assert server.hostid == "0a01 0b02"
    assert server.port == 27005


@pytest.mark.parametrize(
    "words",
    [
        ("--vendor-string", 'a" OVERDRAFT="9'),
        ("--vendor-string", "a\nb"),
        ("--dup-group", "USER"),
        ("--feature", "Y=1\n2"),
    ],
)
def test_a_value_that_would_change_the_lines_is_refused(path, words):
    """No file is written."""
    with pytest.raises(SystemExit) as caught:
        raise SystemExit(cli.main(["license", "new", str(path), *NEW, *words]))
    assert caught.value.code == 2
    assert path.exists() is False
