"""A preview names each changed term, and tries the new files on the current holders."""

from dataclasses import dataclass, replace

import pytest

from palclient import ConfigError, FeatureLine, LicenseFile, ServerLine
from palclient.licenses.file.signing import new_key
from palserver.cli import main
from palserver.config.changes.comparison import compare_configs
from palserver.config.changes.license_diff import describe_line_changes, group_line_fields
from tests.support.licenses import make_signed_license
from tests.support.simulated.server import SimulatedServer

LINE = "1.0 31-dec-2030 4"


@pytest.fixture
def site(tmp_path):
    with SimulatedServer(tmp_path, f"{LINE} BORROW=48 DUP_GROUP=U") as site:
        yield site


def reread(site, **flags):
    return site.run(site.admin.reread(**flags))


def changes(site):
    return "\n".join(reread(site, preview=True)["changes"])


def warnings(site, **flags):
    return "\n".join(reread(site, **flags)["warnings"])


@pytest.mark.parametrize(
    "terms, words",
    [
        ("DUP_GROUP=U", "is missing BORROW=48."),
        ("BORROW=48", "is missing DUP_GROUP=U."),
        ("BORROW=8 DUP_GROUP=UH", "has BORROW=8, not 48; has DUP_GROUP=UH, not U."),
        ("DUP_GROUP=U BORROW=48 NOTICE=new", "has NOTICE=new."),
    ],
)
def test_each_changed_term_of_a_renewal_is_named(site, terms, words):
    site.start().write_license(f"1.0 31-dec-2031 4 {terms}")
    dates, others = changes(site).splitlines()
    assert "until 2031-12-31" in dates
    assert others == f"F: the new line {words}"


def test_a_refusal_names_the_keyword_for_which_a_renewal_is_not_served(site):
    site.start().write_license(f"{LINE} BORROW=48 DUP_GROUP=U HOST_BASED")
    with pytest.raises(ConfigError, match="F is not served: F is restricted by HOST_BASED"):
        reread(site)


def test_the_same_terms_in_another_order_and_place_are_no_change(site):
    site.start().write_license(f"{LINE} DUP_GROUP=U BORROW=48")
    site.license.write_text("# sent again\n" + site.license.read_text().replace("=0000", "=1111"))
    assert changes(site) == ""


def test_a_renewal_that_waits_beside_the_license_is_compared_with_it(site):
    site.start().write_license(f"{LINE} BORROW=48 DUP_GROUP=U", "1.0 1-jan-2032 4 START=1-jan-2031")
    assert "is missing BORROW=48; is missing DUP_GROUP=U" in changes(site)


def test_a_renewal_beside_an_add_on_is_compared_with_the_order_that_it_renews(site):
    text = site.license.read_text().replace("INCREMENT", "FEATURE")
    text += f"INCREMENT F {site.vendor} {LINE} SN=7 SIGN=00000000000A\n"
    site.license.write_text(text)
    renewal = f"FEATURE F {site.vendor} 2.0 31-dec-2031 4 SIGN=00000000000B\n"
    site.start().license.write_text(text + renewal)
    assert "F: the added line is missing BORROW=48; is missing DUP_GROUP=U" in changes(site)


def test_the_terms_of_server_and_package_lines_are_named(site):
    text = site.license.read_text()
    package = f'PACKAGE S {site.vendor} 1.0 COMPONENTS="A B:1" OPTIONS=SUITE\n'
    site.license.write_text(text.replace("27000", "27000 PRIMARY_IS_MASTER") + package)
    site.start().license.write_text(
        text.replace("27000", "27000 HEARTBEAT_INTERVAL=5")
        + f'PACKAGE S {site.vendor} 1.0 COMPONENTS="B:2"\n'
    )
    assert changes(site).splitlines() == [
        "SERVER 1: the new line has HEARTBEAT_INTERVAL=5; is missing PRIMARY_IS_MASTER.",
        'PACKAGE S: the new line has COMPONENTS=B:2, not "A B:1"; is missing OPTIONS=SUITE.',
    ]


def test_machines_that_move_up_in_a_triad_are_not_said_to_change(site):
    site.start()

    def served(*numbers):
        lines = [ServerLine(host=f"lic{n}", hostid=f"ID{n}", key=f"{n}") for n in numbers]
        terms = group_line_fields(LicenseFile(servers=tuple(lines)))
        return replace(site.admin.file_monitor.active_config, servers=str(numbers), terms=terms)

    assert compare_configs(served(1, 2, 3), served(2, 3, 4), [], site.wall_s()).changes[1:] == [
        "SERVER 3: the new line has hostid ID4, not ID3; has key 4, not 3."
    ]


def test_a_member_that_a_later_version_adds_to_a_line_is_compared():
    @dataclass(frozen=True, kw_only=True)
    class LaterLine(FeatureLine):
        region: str

    same = {"kind": "FEATURE", "name": "F", "vendor": "v", "version": "1", "expiry": None}
    old, new = (
        group_line_fields(LicenseFile(features=(LaterLine(**same, count=1, region=region),)))
        for region in ("EU", "US")
    )
    assert list(describe_line_changes("F", old, new, ())) == [
        "F: the new line has region US, not EU."
    ]


@pytest.fixture
def busy(site):
    site.start()
    assert {site.checkout(user, user) for user in ("ann", "bob", "cy")} == {201}
    assert site.checkout("loan", "dee", for_s=3600) == site.checkout("second", "ann") == 201
    return site


@pytest.mark.parametrize(
    "rule, words",
    [
        ("INCLUDE F USER ann", "3 current holders of F would be denied at the next checkout: bob@"),
        ("EXCLUDE F USER ann", "2 current holders of F"),
        ("MAX 3 F HOST pc", "1 current holder of F would be denied at the next checkout: dee@pc."),
        ("RESERVE 2 F USER eve", ": cy@pc, dee@pc."),
        ("EXCLUDE_BORROW F USER dee", "dee@pc would see: Line 1 of the options file excludes"),
    ],
)
def test_new_rules_are_tried_on_the_holders(busy, rule, words):
    busy.options.write_text(rule)
    preview = reread(busy, preview=True)
    assert words in preview["warnings"][0]
    assert preview["needs_force"] is False
    assert busy.warnings("options") == []
    assert words in warnings(busy)
    assert len(busy.renew("ann", "bob", "cy", "second")) == 4


def test_rules_that_deny_nobody_and_holders_who_were_denied_before_get_no_warning(busy):
    busy.options.write_text("EXCLUDE F USER bob")
    reread(busy, force=True)
    busy.options.write_text("EXCLUDE F USER bob\nEXCLUDE F USER eve\nMAX 4 F HOST pc")
    assert warnings(busy) == ""


def test_a_license_that_ends_the_sharing_of_seats_names_who_would_wait(busy):
    busy.write_license(f"{LINE} BORROW=48")
    assert "1 current holder of F would be denied at the next checkout: ann@pc" in warnings(busy)


@pytest.mark.parametrize("end", ["correction", "force", "return"])
def test_the_warning_about_holders_stands_without_their_names(busy, end):
    busy.options.write_text("EXCLUDE F USER bob")
    for _ in range(2):
        reread(busy)
        (standing,) = busy.warnings("options")
        assert "1 current holder of F" in standing
        assert "bob" not in standing
    assert "bob@pc" in warnings(busy, preview=True)
    if end == "correction":
        busy.options.write_text("EXCLUDE F USER eve")
    elif end == "return":
        busy.checkin("bob")
    reread(busy, force=end == "force")
    assert busy.warnings("options") == []


@pytest.mark.parametrize("end", ["correction", "force", "return"])
def test_the_warning_about_holders_outlasts_restarts(busy, end):
    def restart():
        busy.stop()
        busy.start().run(busy.admin.refresh_warnings())
        return busy.warnings("options")

    busy.options.write_text("EXCLUDE F USER bob")
    reread(busy)
    (standing,) = busy.warnings("options")
    assert restart() == restart() == [standing]
    assert "bob@pc" in warnings(busy, preview=True)
    if end == "correction":
        busy.options.write_text("EXCLUDE F USER eve")
    elif end == "return":
        busy.checkin("bob")
    else:
        reread(busy, force=True)
    assert restart() == []


def test_the_warning_about_holders_outlasts_a_time_without_the_seat_table(busy, monkeypatch):
    """A standby has none while it loads the table from etcd."""
    busy.options.write_text("EXCLUDE F USER bob")
    reread(busy)
    (standing,) = busy.warnings("options")
    with monkeypatch.context() as loading:
        loading.setattr(busy.node, "held_checkouts", tuple)
        busy.run(busy.admin.refresh_warnings())
        reread(busy)
    busy.run(busy.admin.refresh_warnings())
    assert busy.warnings("options") == [standing]


def test_a_new_vendor_name_says_what_the_options_file_must_be_called(site):
    site.options.write_text("EXCLUDE F USER bob")
    site.start().vendor += "x"
    site.write_license(LINE)
    reread(site)
    misnamed, standing = sorted(site.warnings("options"))
    assert f"its name must be {site.vendor}.opt" in misnamed
    assert f"{site.options.name} is no longer read" in standing
    assert f"Rename it to {site.vendor}.opt" in standing
    site.options.rename(site.options.with_stem(site.vendor))
    reread(site)
    assert site.warnings("options") == []


def sign(site, key, name="F"):
    head = f"SERVER 127.0.0.1 ANY 27000\nVENDOR {site.vendor}"
    site.license.write_text(make_signed_license(key, head, f"FEATURE {name} {site.vendor} {LINE}"))


@pytest.mark.parametrize("by_reread", [True, False])
def test_another_publishers_key_is_a_warning_until_a_forced_reread(site, by_reread):
    sign(site, new_key())
    assert site.start().warnings("key") == []
    sign(site, new_key())
    assert "no longer signed with the same" in warnings(site, preview=True)
    if by_reread:
        for _ in range(2):
            assert "no longer signed with the same" in warnings(site)
    site.stop()
    assert len(site.start().warnings("key")) == 1
    assert warnings(site, force=True) == ""
    site.stop()
    assert site.start().warnings("key") == []


def test_check_warns_of_another_publishers_key_while_the_server_is_stopped(site, capsys):
    check = ["check", "--license", str(site.license), "--state-dir", str(site.settings.state_dir)]
    sign(site, first := new_key())
    site.start().stop()
    for key, is_other in (new_key(), True), (first, False):
        sign(site, key)
        assert main(check) == 0
        assert ("no longer signed with the same" in capsys.readouterr().err) == is_other


def test_the_old_key_ends_the_warning_and_a_first_signature_gets_none(site):
    site.start()
    sign(site, first := new_key())
    assert warnings(site) == ""
    sign(site, new_key())
    assert warnings(site)
    sign(site, first)
    assert warnings(site) == ""
    assert site.checkout("a") == 201
    sign(site, new_key())
    with pytest.raises(ConfigError, match="different key"):
        reread(site)
