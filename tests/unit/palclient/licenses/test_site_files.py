"""An options file in the daemon's place on a VENDOR line causes a warning, and is not used."""

import pytest

from palclient.licenses.site_files import explain_ignored_options, find_options_file, read_licenses

RULES = "EXCLUDE CAM USER bob\n"


def list_warnings(directory, vendor_line):
    (directory / "site.lic").write_text(f"SERVER lic1 ANY 27000\n{vendor_line}\n")
    licenses = read_licenses([directory])
    return list(map(" ".join, explain_ignored_options(licenses, find_options_file(licenses))))


@pytest.mark.parametrize(
    "vendor_line, name",
    [
        ("DAEMON acme /srv/access/lab.opt PORT=2080", "lab.opt"),
        ('VENDOR acme PORT=2080 "/srv/my rules/acme.opt"', "acme.opt"),
        (r'VENDOR acme "C:\Program Files\Acme\LAB.OPT" 2080', "LAB.OPT"),
        (r"VENDOR acme ..\rules\options.dat", "options.dat"),
        ("VENDOR acme lab.opt", "lab.opt"),
        ("VENDOR acme rules", "rules"),
        ("VENDOR acme acme_options", "acme_options"),
        ("VENDOR acme acme_users", "acme_users"),
        ("VENDOR acme acme.rules", "acme.rules"),
    ],
)
def test_options_file_in_daemons_place_causes_one_warning(tmp_path, vendor_line, name):
    if vendor_line.endswith(f" {name}"):
        (tmp_path / name).write_text(RULES)
        (tmp_path / name).chmod(0o755)  # as on a share
    (warning,) = list_warnings(tmp_path, vendor_line)
    assert warning.startswith(f"No access rules are in effect: {name} is not read")
    assert "write OPTIONS=" in warning


def test_misplaced_file_is_reported_beside_options_file_in_use(tmp_path):
    (tmp_path / "acme.opt").write_text(RULES)
    (warning,) = list_warnings(tmp_path, "VENDOR acme /srv/access/acme.opt")
    assert warning.startswith("acme.opt is not read")


@pytest.mark.parametrize("fields", ["acme.opt", "/usr/bin/acme acme.opt", "OPTIONS=acme.opt"])
def test_options_file_in_use_causes_no_warning(tmp_path, fields):
    (tmp_path / "acme.opt").write_text(RULES)
    assert list_warnings(tmp_path, f"VENDOR acme {fields}") == []


@pytest.mark.parametrize(
    "path",
    [
        "acme",
        "acme_v11.16",
        "acme_x64",
        "acme.linux",
        "run.exe",
        "licd OPTIONS=site.rules",
        "daemons.dat",
        "/opt",
        "/opt/acme/v11.16",
        r'"C:\lm.opt\acme.exe"',
    ],
)
def test_daemon_or_its_directory_causes_no_warning(tmp_path, path):
    for name in ("acme", "acme_v11.16", "acme_x64", "acme.linux", "run.exe", "licd", "site.rules"):
        (tmp_path / name).touch(mode=0o644)  # Unpacking can clear a daemon's executable bit.
    (tmp_path / "daemons.dat").mkdir()
    assert list_warnings(tmp_path, f"VENDOR acme {path}") == []
