"""The lines that an automatic renewal has kept survive a restart."""

import json
import random
from dataclasses import replace

import pytest

from palclient.licenses.file.signing import new_key
from palserver import cli
from palserver.cli import check
from palserver.config.files import kept_lines_file
from palserver.config.files.loader import load_files
from palserver.state_dir.admin_channel import ServerNotRunningError, ServerTimeoutError
from palserver.triad.configuration import find_certificate_dir
from tests.support.simulated.renewal_site import RenewalSite
from tests.support.simulated.server import DAY_S

OLD_ADD_ON = "FEATURE MESH 1.0 27-feb-2030 2"
NEW_ADD_ON = "FEATURE MESH 1.0 1-mar-2031 2"
PERPETUAL = "INCREMENT F 1.0 permanent 5"


@pytest.fixture
def site(tmp_path):
    with RenewalSite(tmp_path) as site:
        yield site


def overwrite(site, *lines):
    """Start with ``lines``, and let the renewal of an add-on replace their file."""
    site.start_with(*lines, OLD_ADD_ON)
    site.write("old", NEW_ADD_ON)
    site.settle()
    assert site.count("MESH") == 2


def get_record_path(site):
    return site.settings.state_dir / kept_lines_file.KEPT_LINES_FILE


def test_kept_line_and_its_holder_survive_restarts(site):
    overwrite(site, PERPETUAL)
    site.checkout("held")
    for _ in range(2):
        site.restart()
        assert site.renew("held") == ["held"]
        assert site.count() == 5
        (warning,) = site.warnings("files")
        assert "until they expire or a reread reaches this server, even if it restarts" in warning
        assert "A reread would lose F 1.0 (5 seats)." in warning


def test_reread_drops_kept_line_for_good(site):
    overwrite(site, PERPETUAL)
    site.restart()
    site.run(site.admin.reread())
    site.restart()
    assert site.count() == 0
    assert site.warnings("files") == []


def test_line_that_no_renewal_has_kept_is_not_restored(site):
    other = site.write("other", "FEATURE G 1.0 permanent 1")
    overwrite(site, PERPETUAL)
    other.unlink()
    site.restart()
    assert (site.count(), site.count("G")) == (5, 0)


def test_kept_line_ends_at_its_expiry(site):
    overwrite(site, "FEATURE F 1.0 5-mar-2030 5")
    site.stop()
    site.true_time_s += 6 * DAY_S
    site.restart()
    assert "F" not in site.node.files.lines
    assert not get_record_path(site).exists()


def test_larger_order_that_was_served_beside_kept_line_does_not_replace_it(site):
    site.write("other", "INCREMENT F 1.0 permanent 10")
    overwrite(site, PERPETUAL)
    site.restart()
    assert site.count() == 15


@pytest.mark.parametrize(
    "line, seats",
    [
        (PERPETUAL, 5),
        ("INCREMENT F 1.0 permanent 8", 8),
        ("INCREMENT F 1.0 permanent 2 SUPERSEDE ISSUED=1-mar-2030", 2),
    ],
    ids=["restored", "reissued", "superseded"],
)
def test_line_added_while_stopped_replaces_kept_line(site, line, seats):
    overwrite(site, PERPETUAL)
    site.stop()
    site.write("new", line)
    site.restart()
    assert site.count() == seats
    assert site.warnings("files") == []
    assert not get_record_path(site).exists()


def test_superseded_line_does_not_return_beside_another_kept_line(site):
    overwrite(site, PERPETUAL, "FEATURE G 1.0 permanent 1")
    site.stop()
    successor = site.write("new", "INCREMENT F 1.0 permanent 2 SUPERSEDE ISSUED=1-mar-2030")
    site.restart()
    successor.unlink()
    site.restart()
    assert (site.count(), site.count("G")) == (0, 1)


def test_kept_package_line_is_restored_for_line_on_disk(site):
    site.write("seats", "INCREMENT P 1.0 permanent 5")
    overwrite(site, 'PACKAGE P COMPONENTS="F"')
    site.restart()
    assert site.count() == 5


def test_kept_line_is_restored_beside_main_file(site, tmp_path):
    other = site.write("other", "FEATURE G 1.0 permanent 1", port=27001)
    site.settings = replace(site.settings, license=other, more_licenses=(tmp_path / "old.lic",))
    overwrite(site, PERPETUAL)
    site.restart()
    assert site.count() == 5


@pytest.mark.parametrize(
    "change, cause",
    [({"port": 27001}, "The SERVER lines have"), ({"key": new_key()}, "The signing key has")],
)
def test_kept_line_is_dropped_for_other_servers_or_key(site, change, cause):
    overwrite(site, PERPETUAL)
    site.stop()
    site.write("old", NEW_ADD_ON, **change)
    site.restart()
    assert (site.count(), site.count("MESH")) == (0, 2)
    assert f"no longer served. {cause} changed." in " ".join(site.warnings("files"))


@pytest.mark.parametrize(
    "damage",
    [
        lambda text: text[:-40],
        lambda _: "[]",
        lambda text: text.replace("permanent 5", "permanent 9"),
        lambda text: text.replace("permanent 5", "permanent"),
        lambda text: json.dumps(json.loads(text) | {"kept": []}),
        lambda text: json.dumps(json.loads(text) | {"kept": [7]}),
        lambda text: json.dumps(json.loads(text) | {"kept": ["rubbish"]}),
        lambda text: json.dumps(json.loads(text) | {"known_lines": None}),
    ],
    ids=["truncated", "array", "signature", "syntax", "empty", "number", "text", "null"],
)
def test_damaged_record_is_dropped_with_warning(site, damage):
    overwrite(site, PERPETUAL)
    path = get_record_path(site)
    path.write_text(damage(path.read_text()))
    site.restart()
    assert (site.count(), site.count("MESH")) == (0, 2)
    assert "kept-lines.json is damaged" in " ".join(site.warnings("files"))
    site.run(site.admin.reread())
    assert site.warnings("files") == []


@pytest.mark.parametrize("is_running", [False, True])
def test_local_check_predicts_start_or_else_reread(site, monkeypatch, capsys, is_running):
    """A running server that is too busy for the check still says what it serves."""

    def send_command(_state_dir, command, **_arguments):
        if not is_running:
            raise ServerNotRunningError("It is stopped.")
        if command == "check":
            raise ServerTimeoutError("It is busy.")
        return served

    overwrite(site, PERPETUAL)
    served = json.loads(json.dumps(site.run(site.admin.execute("served", {}))))
    site.stop()
    monkeypatch.setattr(check, "send_command", send_command)
    flags = ["--license", str(site.license.parent), "--state-dir", str(site.settings.state_dir)]
    assert cli.main(["check", "--json", *flags]) == 0
    assert ("F" in json.loads(capsys.readouterr().out)["features"]) is not is_running


def test_failed_write_is_reported_and_retried(site):
    site.start_with(PERPETUAL, OLD_ADD_ON)
    get_record_path(site).mkdir()
    site.write("old", NEW_ADD_ON)
    site.settle()
    assert "so a restart may lose them" in site.warnings("files")[0]
    get_record_path(site).rmdir()
    site.settle()
    assert "even if it restarts" in site.warnings("files")[0]
    site.restart()
    assert site.count() == 5


def test_kept_line_does_not_make_server_use_certificates_in_working_directory(site, monkeypatch):
    overwrite(site, PERPETUAL)
    monkeypatch.chdir(site.settings.state_dir)
    (site.settings.state_dir / "etcd-ca.pem").touch()
    files = site.call(load_files, site.settings)
    assert find_certificate_dir(files.license) == site.license.parent


def make_random_lines(rng):
    """Return up to three orders for the features F and G, or for their package."""
    lines = []
    for _ in range(rng.randint(0, 3)):
        kind = rng.choice(["FEATURE", "INCREMENT", "INCREMENT"])
        name = rng.choice("FFGP")
        expiry = rng.choice(["permanent", "permanent", "3-mar-2030", "1-jan-2031"])
        terms = rng.choice(
            ["", "", "", " BORROW=9", f" SUPERSEDE ISSUED={rng.randint(1, 9)}-jan-2030"]
        )
        lines.append(f"{kind} {name} {rng.choice('12')}.0 {expiry} {rng.randint(1, 9)}{terms}")
    has_package = any(" P " in line for line in lines)
    return lines + ['PACKAGE P COMPONENTS="F G"'] * has_package


@pytest.mark.long
def test_restart_changes_no_seat_count_after_random_renewals(site):
    def count_all():
        return [site.count(name, version) for name in "FG" for version in ("1.0", "2.0")]

    rng = random.Random(0)
    site.write("other", "FEATURE H 1.0 permanent 1", *make_random_lines(rng))
    site.start_with("FEATURE MESH 1.0 1-mar-2030 1", *make_random_lines(rng))
    for day in range(2, 5):
        site.write("old", f"FEATURE MESH 1.0 {day}-mar-2030 1", *make_random_lines(rng))
        site.pass_days(1)
        is_renewed = site.count("MESH")
        before = count_all()
        site.restart()
        assert count_all() == before or not is_renewed
