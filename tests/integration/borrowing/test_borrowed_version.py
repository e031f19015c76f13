"""Which version ``palclient borrow`` chooses by default if there are several orders."""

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
    """Yield a running server that licenses each feature twice: in a first order and a later one.

    The only version 2.0 seat of the feature TAKEN is already checked out.
    """
    with ServerProcess(tmp_path_factory.mktemp("server")) as server:
        header = server.license_file.read_text().partition("FEATURE")[0]
        first_order = later_order = header
        for name, (first_terms, later_line) in ORDERS.items():
            kind, terms = later_line.split(" ", 1)
            first_order += f"FEATURE {name} {server.vendor} {first_terms} SIGN=0123ABCD\n"
            later_order += f"{kind} {name} {server.vendor} {terms} SIGN=0123ABCE\n"
        server.license_file.write_text(first_order)
        server.license_file.with_name("later.lic").write_text(later_order)

        # Serve the whole directory, so that both files are loaded.
        server.license_file = server.license_file.parent
        server.start()
        assert server.checkout(feature="TAKEN", version="2.0").status == 201
        yield server


@pytest.mark.parametrize(
    "feature, version, expects_warning",
    [
        ("RENEWED", "1.0", False),
        ("UPGRADED", "2.0", False),
        ("ADDED", "2.0", False),
        ("NOT_LENT", "1.0", True),
        ("TAKEN", "1.0", True),
    ],
)
@pytest.mark.usefixtures("local_license")  # Isolates the state directory.
def test_borrow_defaults_to_highest_available_version(
    server, feature, version, expects_warning, capsys
):
    """The command warns if 2.0 is licensed but only 1.0 can be borrowed."""
    assert cli.main(["borrow", feature, "--for=1d", "--json", "--servers", server.servername]) == 0
    captured = capsys.readouterr()
    assert [seat["version"] for seat in json.loads(captured.out)["seats"]] == [version]
    assert ("If yours requests 2.0" in captured.err) == expects_warning
    assert bool(captured.err) == expects_warning

    # The usage report lists borrowed seats as "lingering".
    assert len(server.pool(feature)["lingering"]) == 1
    with Client(server.servername) as client:
        for requested_version in {"1.0", version}:
            with client.checkout(feature, version=requested_version, offline="prefer") as lease:
                assert lease.is_borrowed
