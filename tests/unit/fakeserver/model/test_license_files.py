"""The server order when the nodes' license files agree or disagree on it (T11)."""

import itertools

from fakeserver.model.license_files import MISMATCH_LINES, resolve_server_order
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.reader import read_license_file


def parse_license(text: str) -> LicenseFile:
    return read_license_file(text.encode())


def licenses_in_every_server_order() -> list[LicenseFile]:
    lines = ["SERVER Beta ANY 1\n", "SERVER alpha ANY 2\n", "SERVER gamma ANY 3\n"]
    return [parse_license("".join(order)) for order in itertools.permutations(lines)]


def test_matching_license_files_keep_server_order() -> None:
    for license_file in licenses_in_every_server_order():
        servers, files_agree = resolve_server_order([license_file] * 3)
        assert servers == license_file.servers
        assert files_agree


def test_mismatched_server_order_falls_back_to_alphabetical() -> None:
    for local_file, peer_file in itertools.permutations(licenses_in_every_server_order(), 2):
        servers, files_agree = resolve_server_order([local_file, local_file, peer_file])
        assert not files_agree
        assert [(server.host, server.port) for server in servers] == [
            ("alpha", 2),
            ("Beta", 1),
            ("gamma", 3),
        ]


def test_order_mismatch_log_lines_are_unchanged() -> None:
    assert MISMATCH_LINES == (
        "License File SERVER line order mismatch.",
        "Using alphabetical order",
    )


def test_mismatched_servers_on_same_host_are_sorted_by_port() -> None:
    local_file, peer_file = (
        parse_license("".join(f"SERVER 127.0.0.1 ANY {port}\n" for port in ports))
        for ports in ((3, 1, 2), (1, 2, 3))
    )
    servers, files_agree = resolve_server_order([local_file, peer_file])
    assert [server.port for server in servers] == [1, 2, 3]
    assert files_agree is False
