"""A reread or its preview reports changed license fields, and the effect on current holders."""

from dataclasses import replace

import pytest

from palclient import ConfigError, LicenseFile, ServerLine
from palclient.licenses.file.signing import new_key
from palserver.cli import main
from palserver.config.changes.comparison import compare_configs
from palserver.config.changes.license_diff import group_line_fields
from tests.support.licenses import make_signed_license
from tests.support.simulated.server import SimulatedServer

BASE_TERMS = "1.0 31-dec-2030 4"


@pytest.fixture
def server(tmp_path):
    """A server, not yet started, whose four seats can be borrowed and are shared per user."""
    with SimulatedServer(tmp_path, f"{BASE_TERMS} BORROW=48 DUP_GROUP=U") as server:
        yield server


def reread(server, **flags):
    """Run the ``reread`` admin command, which reloads the files, and return its result."""
    return server.run(server.admin.reread(**flags))


def preview_changes(server):
    return "\n".join(reread(server, preview=True)["changes"])


def reread_warnings(server, **flags):
    return "\n".join(reread(server, **flags)["warnings"])


@pytest.mark.parametrize(
    "terms, message",
    [
        ("DUP_GROUP=U", "is missing BORROW=48."),
        ("BORROW=48", "is missing DUP_GROUP=U."),
        ("BORROW=8 DUP_GROUP=UH", "has BORROW=8, not 48; has DUP_GROUP=UH, not U."),
        ("DUP_GROUP=U BORROW=48 NOTICE=new", "has NOTICE=new."),
    ],
)
def test_preview_lists_each_changed_keyword_of_renewed_license(server, terms, message):
    # The active license expires in 2030, and has BORROW=48 DUP_GROUP=U.
    server.start().write_license(f"1.0 31-dec-2031 4 {terms}")
    expiry_change, keyword_changes = preview_changes(server).splitlines()
    assert "until 2031-12-31" in expiry_change
    assert keyword_changes == f"F: the new line {message}"


def test_reread_error_names_unsupported_license_keyword(server):
    server.start().write_license(f"{BASE_TERMS} BORROW=48 DUP_GROUP=U HOST_BASED")
    with pytest.raises(ConfigError, match="F is not served: F is restricted by HOST_BASED"):
        reread(server)


def test_preview_ignores_keyword_order_comments_and_signature(server):
    # The active license has the same keywords in the opposite order.
    server.start().write_license(f"{BASE_TERMS} DUP_GROUP=U BORROW=48")
    server.license.write_text(
        "# sent again\n" + server.license.read_text().replace("=0000", "=1111")
    )
    assert preview_changes(server) == ""


def test_preview_compares_future_renewal_with_active_line(server):
    # The first line is unchanged.
    server.start().write_license(
        f"{BASE_TERMS} BORROW=48 DUP_GROUP=U", "1.0 1-jan-2032 4 START=1-jan-2031"
    )
    assert "is missing BORROW=48; is missing DUP_GROUP=U" in preview_changes(server)


def test_preview_compares_renewal_with_base_order_not_add_on(server):
    # The base order (FEATURE) has BORROW=48 DUP_GROUP=U. The add-on (INCREMENT) has neither.
    text = server.license.read_text().replace("INCREMENT", "FEATURE")
    text += f"INCREMENT F {server.vendor} {BASE_TERMS} SN=7 SIGN=00000000000A\n"
    server.license.write_text(text)
    renewal = f"FEATURE F {server.vendor} 2.0 31-dec-2031 4 SIGN=00000000000B\n"
    server.start().license.write_text(text + renewal)
    assert "F: the added line is missing BORROW=48; is missing DUP_GROUP=U" in preview_changes(
        server
    )


FIRST_ORDER = "FEATURE F {0} 1.0 31-dec-2030 4 ISSUED=1-jan-2029 SUPERSEDE SIGN=0A\n"
NEXT_YEAR = "(version 2.0, from 2031-01-01, until 2031-12-31)"


@pytest.mark.parametrize(
    "orders, changes",
    [
        (
            ["FEATURE F {0} 2.0 31-dec-2031 6 START=1-jan-2031"],
            [f"F: a new FEATURE line for 6 seats {NEXT_YEAR}."],
        ),
        (
            ["FEATURE G {0} 2.0 31-dec-2031 1 START=1-jan-2031 ISSUED=1-feb-2030 SUPERSEDE=F"],
            [f"1 seat {NEXT_YEAR}"],
        ),
        (
            ["FEATURE F {0} 2.0 31-dec-2031 6 START=1-jan-2031 ISSUED=1-feb-2030 SUPERSEDE"],
            [f"for 6 seats {NEXT_YEAR}, which replaces earlier orders of F."],
        ),
        (
            ["FEATURE F {0} 2.0 permanent 6 START=1-feb-2030 SUPERSEDE"],
            ["to 6 seats (version 2.0, from 2030-02-01, permanent)."],
        ),
        (
            [
                "INCREMENT F {0} 1.0 31-dec-2030 1 ISSUED=1-feb-2030",
                "FEATURE F {0} 2.0 31-dec-2031 6 START=1-jan-2031 BORROW",
            ],
            ["to 5 seats", f"for 6 seats {NEXT_YEAR}.", "F: the added line has BORROW."],
        ),
    ],
    ids=["waiting", "other feature", "replacement", "started", "with add-on"],
)
def test_preview_describes_renewal_by_seats_version_and_dates(server, orders, changes):
    text = server.license.read_text().partition("INCREMENT")[0] + FIRST_ORDER.format(server.vendor)
    server.license.write_text(text)
    added = "".join(f"{order.format(server.vendor)} SIGN=0B\n" for order in orders)
    server.start().license.write_text(text + added)
    lines = preview_changes(server).splitlines()
    assert len(lines) == len(changes), lines
    assert all(change in line for change, line in zip(changes, lines, strict=True)), lines


def test_preview_reports_issue_date_if_nothing_else_changes(server):
    server.start().write_license(f"{BASE_TERMS} BORROW=48 DUP_GROUP=U ISSUED=1-feb-2030")
    assert preview_changes(server) == "F: the new line has ISSUED=1-feb-2030."


def test_preview_lists_changes_to_server_and_package_lines(server):
    text = server.license.read_text()
    package = f'PACKAGE S {server.vendor} 1.0 COMPONENTS="A B:1" OPTIONS=SUITE\n'
    server.license.write_text(text.replace("27000", "27000 PRIMARY_IS_MASTER") + package)
    server.start().license.write_text(
        text.replace("27000", "27000 HEARTBEAT_INTERVAL=5")
        + f'PACKAGE S {server.vendor} 1.0 COMPONENTS="B:2"\n'
    )
    assert preview_changes(server).splitlines() == [
        "SERVER 1: the new line has HEARTBEAT_INTERVAL=5; is missing PRIMARY_IS_MASTER.",
        'PACKAGE S: the new line has COMPONENTS=B:2, not "A B:1"; is missing OPTIONS=SUITE.',
    ]


def test_server_lines_that_only_move_are_not_reported_as_changed(server):
    """lic2 and lic3 each move up one line, and lic4 is added. Only lic4's line has changed."""
    server.start()

    def config_with_servers(*numbers):
        lines = [ServerLine(host=f"lic{n}", hostid=f"ID{n}", key=f"{n}") for n in numbers]
        terms = group_line_fields(LicenseFile(servers=tuple(lines)))
        return replace(server.admin.file_monitor.active_config, servers=str(numbers), terms=terms)

    old = config_with_servers(1, 2, 3)
    new = config_with_servers(2, 3, 4)
    # The first change only reports that the server list differs.
    _, *line_changes = compare_configs(old, new, [], server.wall_s()).changes
    assert line_changes == ["SERVER 3: the new line has hostid ID4, not ID3; has key 4, not 3."]


@pytest.fixture
def server_with_holders(server):
    """A running server whose four seats are all in use.

    ann, bob and cy hold one each, and dee has borrowed one. ann's second lease shares her seat.
    """
    server.start()
    for user in ("ann", "bob", "cy"):
        assert server.checkout(user, user=user) == 201
    assert server.checkout("borrowed", user="dee", for_s=3600) == 201
    assert server.checkout("second", user="ann") == 201
    return server


@pytest.mark.parametrize(
    "rule, message",
    [
        ("INCLUDE F USER ann", "3 current holders of F would be denied at the next checkout: bob@"),
        (
            "EXCLUDE F USER ann",
            "1 current holder of F would be denied at the next checkout: ann@pc.",
        ),
        ("MAX 3 F HOST pc", "1 current holder of F would be denied at the next checkout: dee@pc."),
        ("RESERVE 2 F USER eve", ": cy@pc, dee@pc."),
        ("EXCLUDE_BORROW F USER dee", "dee@pc would see: Line 1 of the options file excludes"),
    ],
)
def test_preview_and_reread_warn_about_holders_that_new_rule_denies(
    server_with_holders, rule, message
):
    server_with_holders.options.write_text(rule)
    preview = reread(server_with_holders, preview=True)
    assert message in preview["warnings"][0]
    assert preview["needs_force"] is False
    assert server_with_holders.warnings("options") == []

    # The real reread gives the same warning, and existing leases can still be renewed.
    assert message in reread_warnings(server_with_holders)
    assert len(server_with_holders.renew("ann", "bob", "cy", "second")) == 4


def test_reread_does_not_warn_unless_holder_is_newly_denied(server_with_holders):
    server_with_holders.options.write_text("EXCLUDE F USER bob")
    reread(server_with_holders, force=True)
    # bob was already excluded, eve holds no seat, and host pc uses exactly four.
    server_with_holders.options.write_text(
        "EXCLUDE F USER bob\nEXCLUDE F USER eve\nMAX 4 F HOST pc"
    )
    assert reread_warnings(server_with_holders) == ""


def test_removing_dup_group_warns_about_holder_of_shared_seat(server_with_holders):
    # The pool is full, and ann's two leases share one seat only because of DUP_GROUP=U.
    server_with_holders.write_license(f"{BASE_TERMS} BORROW=48")
    assert "1 current holder of F would be denied at the next checkout: ann@pc" in reread_warnings(
        server_with_holders
    )


@pytest.mark.parametrize("resolution", ["correction", "force", "return"])
def test_denied_holder_warning_is_anonymous_and_lasts_until_resolved(
    server_with_holders, resolution
):
    """A new rule excludes Bob while he holds a seat, which causes a status warning.

    Any client can read that warning, so only the administrator's reread names him. It clears once
    the rule is corrected, the reread is forced, or Bob checks in ("return").
    """
    server_with_holders.options.write_text("EXCLUDE F USER bob")
    for _ in range(2):
        reread(server_with_holders)
        (warning,) = server_with_holders.warnings("options")
        assert "1 current holder of F" in warning
        assert "bob" not in warning
    assert "bob@pc" in reread_warnings(server_with_holders, preview=True)

    if resolution == "correction":
        server_with_holders.options.write_text("EXCLUDE F USER eve")
    elif resolution == "return":
        server_with_holders.checkin("bob")
    reread(server_with_holders, force=resolution == "force")
    assert server_with_holders.warnings("options") == []


@pytest.mark.parametrize("resolution", ["correction", "force", "return"])
def test_denied_holder_warning_survives_restarts_until_resolved(server_with_holders, resolution):
    """A new rule excludes Bob while he holds a seat, which causes a warning.

    It clears once the rule is corrected, the reread is forced, or Bob checks in ("return").
    """

    def warnings_after_restart():
        server_with_holders.stop()
        server_with_holders.start().run(server_with_holders.admin.refresh_warnings())
        return server_with_holders.warnings("options")

    server_with_holders.options.write_text("EXCLUDE F USER bob")
    reread(server_with_holders)
    (warning,) = server_with_holders.warnings("options")
    for _ in range(2):
        assert warnings_after_restart() == [warning]
    assert "bob@pc" in reread_warnings(server_with_holders, preview=True)

    if resolution == "correction":
        server_with_holders.options.write_text("EXCLUDE F USER eve")
    elif resolution == "return":
        server_with_holders.checkin("bob")
    else:
        reread(server_with_holders, force=True)
    assert warnings_after_restart() == []


def test_denied_holder_warning_survives_seat_table_reload(server_with_holders, monkeypatch):
    """Bob holds a seat when a new rule excludes him, which causes a warning until he checks in.

    A standby sees no checkouts while it loads the seat table, and must not mistake that for a
    check-in.
    """
    server_with_holders.options.write_text("EXCLUDE F USER bob")
    reread(server_with_holders)
    (warning,) = server_with_holders.warnings("options")

    # Imitate the reload by hiding all checkouts temporarily.
    with monkeypatch.context() as patch:
        patch.setattr(server_with_holders.node, "held_checkouts", lambda: ())
        server_with_holders.run(server_with_holders.admin.refresh_warnings())
        reread(server_with_holders)
    server_with_holders.run(server_with_holders.admin.refresh_warnings())
    assert server_with_holders.warnings("options") == [warning]


def test_vendor_rename_warns_until_options_file_is_renamed(server):
    """The server looks for VENDOR.opt, so it no longer finds the file under its old name."""
    server.options.write_text("EXCLUDE F USER bob")
    server.start().vendor += "x"
    server.write_license(BASE_TERMS)
    reread(server)

    name_warning, unread_warning = sorted(server.warnings("options"), key=len)
    assert f"its name must be {server.vendor}.opt" in name_warning
    assert f"{server.options.name} is no longer read" in unread_warning
    assert f"Rename it to {server.vendor}.opt" in unread_warning

    server.options.rename(server.options.with_stem(server.vendor))
    reread(server)
    assert server.warnings("options") == []


def write_signed_license(server, publisher_key, feature="F"):
    header = f"SERVER 127.0.0.1 ANY 27000\nVENDOR {server.vendor}"
    server.license.write_text(
        make_signed_license(
            publisher_key, header, f"FEATURE {feature} {server.vendor} {BASE_TERMS}"
        )
    )


@pytest.mark.parametrize("reread_before_restart", [True, False])
def test_changed_publisher_key_warns_until_forced_reread(server, reread_before_restart):
    """The license is replaced by one that is signed with another key.

    The warning survives ordinary rereads and restarts. ``reread --force`` dismisses it permanently.
    """
    write_signed_license(server, new_key())
    assert server.start().warnings("key") == []

    write_signed_license(server, new_key())
    assert "no longer signed with the same" in reread_warnings(server, preview=True)
    if reread_before_restart:
        for _ in range(2):
            assert "no longer signed with the same" in reread_warnings(server)
    server.stop()
    assert len(server.start().warnings("key")) == 1

    assert reread_warnings(server, force=True) == ""
    server.stop()
    assert server.start().warnings("key") == []


def test_offline_check_warns_about_changed_publisher_key(server, capsys):
    check_args = [
        "check",
        "--license",
        str(server.license),
        "--state-dir",
        str(server.settings.state_dir),
    ]
    original_key = new_key()
    write_signed_license(server, original_key)
    server.start().stop()
    for key, expect_warning in (new_key(), True), (original_key, False):
        write_signed_license(server, key)
        assert main(check_args) == 0
        assert ("no longer signed with the same" in capsys.readouterr().err) == expect_warning


def test_restoring_original_publisher_key_clears_warning(server):
    server.start()
    # Replacing an unsigned license with a signed one is not a key change.
    original_key = new_key()
    write_signed_license(server, original_key)
    assert reread_warnings(server) == ""

    write_signed_license(server, new_key())
    assert reread_warnings(server)

    write_signed_license(server, original_key)
    assert reread_warnings(server) == ""


def test_reread_rejects_changed_publisher_key_while_seats_are_in_use(server):
    write_signed_license(server, new_key())
    assert server.start().checkout("a") == 201
    write_signed_license(server, new_key())
    with pytest.raises(ConfigError, match="different key"):
        reread(server)


def test_publisher_key_is_remembered_while_its_feature_is_unlicensed(server):
    original_key = new_key()
    write_signed_license(server, original_key, feature="F")
    server.start()
    write_signed_license(server, original_key, feature="G")
    reread(server, force=True)

    write_signed_license(server, new_key(), feature="F")
    assert "no longer signed with the same" in reread_warnings(server, preview=True)
