"""Which version ``palclient borrow`` takes without ``--version``, at a site with several orders."""

import json
from datetime import UTC, datetime, timedelta

import pytest

from palclient import Client, cli
from tests.support.processes.servers import ServerProcess

pytestmark = pytest.mark.real

SOON, LATER = (f"{datetime.now(UTC) + timedelta(days=days):%d-%b-%Y}" for days in (150, 500))
# For each feature: the first order, and the later one.
ORDERS = {
    "RENEWED": (f"1.0 {SOON} 35 BORROW", f"FEATURE 1.0 {LATER} 20 BORROW"),
    "UPGRADED": ("1.0 permanent 3 BORROW", "FEATURE 2.0 permanent 1 BORROW"),
    "ADDED": ("1.0 permanent 3 BORROW", "INCREMENT 2.0 permanent 1 BORROW"),
    "NOT_LENT": ("1.0 permanent 3 BORROW", "INCREMENT 2.0 permanent 1"),
    "TAKEN": ("1.0 permanent 3 BORROW", "FEATURE 2.0 permanent 1 BORROW"),
}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with ServerProcess(tmp_path_factory.mktemp("server")) as server:
        head = server.license_file.read_text().partition("FEATURE")[0]
        first = later = head
        for name, (old, new) in ORDERS.items():
            kind, terms = new.split(" ", 1)
            first += f"FEATURE {name} {server.vendor} {old} SIGN=0123ABCD\n"
            later += f"{kind} {name} {server.vendor} {terms} SIGN=0123ABCE\n"
        server.license_file.write_text(first)
        server.license_file.with_name("later.lic").write_text(later)
        server.license_file = server.license_file.parent
        server.start()
        assert server.checkout(feature="TAKEN", version="2.0").status == 201
        yield server


@pytest.mark.parametrize(
    "feature, version, warns",
    [
        ("RENEWED", "1.0", False),
        ("UPGRADED", "2.0", False),
        ("ADDED", "2.0", False),
        ("NOT_LENT", "1.0", True),
        ("TAKEN", "1.0", True),
    ],
)
@pytest.mark.usefixtures("local_license")  # for a state folder of its own
def test_the_loan_serves_a_program_that_asks_for_a_version(server, feature, version, warns, capsys):
    assert cli.main(["borrow", feature, "--for=1d", "--json", "--servers", server.servername]) == 0
    printed = capsys.readouterr()
    assert [seat["version"] for seat in json.loads(printed.out)["seats"]] == [version]
    assert ("If yours requests 2.0" in printed.err) == warns
    assert bool(printed.err) == warns
    assert len(server.pool(feature)["lingering"]) == 1
    with Client(server.servername) as client:
        for asked in {"1.0", version}:
            with client.checkout(feature, version=asked, offline="prefer") as lease:
                assert lease.is_borrowed
