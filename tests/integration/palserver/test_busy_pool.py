"""What ``doctor`` says when seats are in use or reserved."""

import getpass

import pytest

from palclient import cli

pytestmark = [pytest.mark.real, pytest.mark.long]


@pytest.mark.parametrize("flags", [(), ("--feature", "G")])
def test_doctor_passes_for_owner_of_free_reserved_seat(server, capsys, flags):
    server.write_license(F="permanent 1", G="permanent 1")
    server.options_file.write_text(
        f'RESERVE 1 F USER eve\nRESERVE 1 G USER "{getpass.getuser()}"\n'
    )
    assert cli.main(["doctor", "--servers", server.start().servername, *flags]) == 0
    assert "checked out G" in capsys.readouterr().out


@pytest.mark.parametrize(
    "seats, rule", [(1, ""), (2, "RESERVE 1 F USER eve"), (2, "MAX 1 F USER ALL_USERS")]
)
def test_doctor_does_not_blame_license_file_for_busy_seats(server, capsys, seats, rule):
    server.write_license(F=f"permanent {seats}")
    server.options_file.write_text(f"# Rules\n{rule}\n")
    server.start().checkout(user=getpass.getuser())
    assert cli.main(["doctor", "--servers", server.servername, "--feature", "F"]) != 0
    output = capsys.readouterr().out
    assert "PAL-D15" in output
    assert "Correct the license" not in output
