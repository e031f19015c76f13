"""The order of the nodes, when their license files agree on it and when not (T11)."""

import itertools

from fakeserver.model.license_files import MISMATCH_LINES, resolve_server_order
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.reader import read_license_file


def read(text: str) -> LicenseFile:
    """Parse a license."""
    return read_license_file(text.encode())


def orders() -> list[LicenseFile]:
    """Return the same triad with its lines in every order."""
    lines = ["SERVER Beta ANY 1\n", "SERVER alpha ANY 2\n", "SERVER gamma ANY 3\n"]
    return [read("".join(order)) for order in itertools.permutations(lines)]


def test_files_that_agree_keep_their_order() -> None:
    """T11."""
    for one in orders():
        assert resolve_server_order([one, one, one]) == (one.servers, True)


def test_files_that_do_not_agree_fall_back_to_the_alphabetical_order() -> None:
    """T11: the order is the same for every file, and each port stays with its host."""
    for here, there in itertools.permutations(orders(), 2):
        servers, agree = resolve_server_order([here, here, there])
        assert not agree
        assert [(server.host, server.port) for server in servers] == [
            ("alpha", 2),
            ("Beta", 1),
            ("gamma", 3),
        ]
    assert MISMATCH_LINES == (
        "License File SERVER line order mismatch.",
        "Using alphabetical order",
    )


def test_nodes_of_one_machine_are_identified_by_their_ports() -> None:
    """T11 on the loopback interface."""
    here, there = (
        read("".join(f"SERVER 127.0.0.1 ANY {port}\n" for port in ports))
        for ports in ((3, 1, 2), (1, 2, 3))
    )
    servers, agree = resolve_server_order([here, there])
    assert [server.port for server in servers] == [1, 2, 3]
    assert agree is False
