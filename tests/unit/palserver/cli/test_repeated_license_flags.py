"""Repeated ``--license`` flags. The last file must be valid, and the others may be skipped."""

from dataclasses import replace

import pytest

from palclient.errors import ConfigError
from palclient.licenses.file.signing import new_key
from palserver import cli
from tests.support.licenses import make_signed_license
from tests.support.simulated.server import SimulatedServer

LICENSE_HEADER = "SERVER 127.0.0.1 ANY 27000\nVENDOR acme\n"
FOUR_SEAT_LINE = "INCREMENT F acme 1.0 permanent 4 SIGN=0000000000AA\n"
OTHER_SERVERS_LICENSE = "SERVER far 0200DEADBEEF 27000\nVENDOR acme\n" + FOUR_SEAT_LINE


@pytest.fixture
def server(tmp_path):
    """A server with a one-seat license, not yet started."""
    with SimulatedServer(tmp_path, "1.0 permanent 1") as server:
        yield server


def prepend_license_flags(server, *texts):
    """Write license files, and pass each as ``--license`` before the server's main license.

    Each file gets its own directory. A text of None leaves the file missing. Return the paths.
    """
    paths = [
        server.license.parent / str(number) / f"earlier{number}.dat" for number in range(len(texts))
    ]
    for path, text in zip(paths, texts, strict=True):
        path.parent.mkdir()
        if text is not None:
            path.write_text(text)
    first, *more = *paths, server.license
    server.settings = replace(server.settings, license=first, more_licenses=tuple(more))
    return paths


@pytest.mark.parametrize(
    "text, reason",
    [
        (None, "earlier0.dat"),
        ("\0\0", "NUL"),
        ("", "no servers and no licenses"),
        (LICENSE_HEADER + FOUR_SEAT_LINE.replace("permanent", "soon"), "line 3"),
        (OTHER_SERVERS_LICENSE, "for other servers"),
        (LICENSE_HEADER + FOUR_SEAT_LINE.replace(" 4 ", " 10000000 "), "at most 10,000,000"),
        (
            make_signed_license(
                new_key(), LICENSE_HEADER.strip(), "INCREMENT F acme 1.0 permanent 4"
            ),
            "be mixed",
        ),
        (LICENSE_HEADER.replace("acme", "acme OPTIONS=lost.opt") + FOUR_SEAT_LINE, "lost.opt"),
    ],
    ids=["missing", "binary", "empty", "invalid", "other", "too many", "signed", "options"],
)
def test_unusable_earlier_license_is_skipped_with_warning(server, text, reason):
    two_seat_line = FOUR_SEAT_LINE.replace("AA", "BB").replace(" 4 ", " 2 ")
    unusable_file, _ = prepend_license_flags(server, text, LICENSE_HEADER + two_seat_line)
    # The usable earlier file adds two seats to the one in the main license.
    assert server.start().checkout("a", count=3) == 201
    assert server.checkout("b") == "seats-taken"
    (warning,) = server.warnings("flags")
    assert "earlier0.dat is not served" in warning
    assert reason in warning
    assert "--license" in warning
    assert str(server.license.parent) not in warning

    # Once it is repaired, a reread adds its seats.
    unusable_file.write_text(LICENSE_HEADER + FOUR_SEAT_LINE)
    server.run(server.admin.reread())
    assert server.warnings("flags") == []
    assert server.checkout("b", count=4) == 201


def test_options_file_of_earlier_license_is_ignored_with_warning(server):
    (earlier_license,) = prepend_license_flags(server, LICENSE_HEADER + FOUR_SEAT_LINE)
    earlier_license.with_name("acme.opt").write_text("EXCLUDE F USER ann\n")
    server.options.write_text("EXCLUDE F USER bob\n")
    assert server.start().checkout("a", user="ann") == 201
    assert server.checkout("b", user="bob") == "excluded"
    assert "--options FILE" in server.warnings("flags")[0]


def test_reread_needs_force_to_drop_active_license_file(server):
    (earlier_license,) = prepend_license_flags(server, LICENSE_HEADER + FOUR_SEAT_LINE)
    server.start()
    earlier_license.write_text(OTHER_SERVERS_LICENSE)

    with pytest.raises(ConfigError, match=r"(?s)earlier0\.dat.*for other servers.*--force"):
        server.run(server.admin.reread())
    # Its four seats are still served, along with the one in the main license.
    assert server.checkout("a", count=5) == 201

    server.run(server.admin.reread(force=True))
    assert len(server.warnings("flags")) == 1


def test_last_license_flag_decides_port_and_feature_version(server):
    earlier_license = (
        LICENSE_HEADER.replace("27000", "27001")
        + "FEATURE F acme 1.0 permanent 9 SIGN=0000000000AA"
    )
    server.license.write_text(LICENSE_HEADER + "FEATURE F acme 2.0 1-jan-2031 1 SIGN=0000000000BB")
    prepend_license_flags(server, earlier_license)
    assert server.start().node.files.server.port == 27000
    assert server.checkout("a", version="2.0") == 201


@pytest.mark.parametrize("place", ["last", "directory"])
def test_foreign_license_in_last_flag_or_directory_prevents_startup(server, place):
    """A license for other servers is skipped only if an earlier flag names the file itself."""
    (foreign_license,) = prepend_license_flags(server, OTHER_SERVERS_LICENSE)
    if place == "last":
        first, last = server.license, foreign_license
    else:
        first, last = foreign_license.parent, server.license
    server.settings = replace(server.settings, license=first, more_licenses=(last,))
    with pytest.raises(ConfigError, match="for other servers"):
        server.start()


def test_etcd_commands_skip_missing_earlier_license(tmp_path):
    servers = "".join(f"SERVER lic{number} ANY 27000\n" for number in (1, 2, 3))
    last = tmp_path / "last.dat"
    last.write_text(f"{servers}VENDOR acme\n{FOUR_SEAT_LINE}")
    flags = ["--license", str(tmp_path / "lost.dat"), "--license", str(last)]
    assert cli.main(["etcd-certificates", *flags, str(tmp_path)]) == 0
    assert cli.main(["etcd-config", *flags, "--node", "primary"]) == 0


def test_last_license_for_other_host_prevents_startup(server):
    """The host ID is ANY, so only the address shows that the license is for another machine."""
    (foreign_license,) = prepend_license_flags(
        server, LICENSE_HEADER.replace("127.0.0.1", "192.0.2.1") + FOUR_SEAT_LINE
    )
    server.settings = replace(
        server.settings, license=server.license, more_licenses=(foreign_license,)
    )
    with pytest.raises(ConfigError, match="for other servers"):
        server.start()
