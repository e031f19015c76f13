"""What `license sign`, `show` and `lint` tell a publisher about a license."""

import time
from datetime import UTC, datetime
from pathlib import Path

import pytest

from palclient import cli, read_license_file
from palclient.cli.license import summary
from palclient.issuing import PublisherKey
from palclient.licenses.file.signing import SignatureStatus, check_signature

NODE_LOCKED_LINE = "FEATURE DRAW acme 2.0 permanent uncounted HOSTID=ANY"
LINE_UNTIL_JUNE_2040 = NODE_LOCKED_LINE.replace("permanent", "30-jun-2040")
HEADER = "SERVER lic1 0A0027000001 27000\nVENDOR acme\n"


@pytest.fixture
def license_command(tmp_path, monkeypatch, capsys):
    """Return a function that runs ``palclient license``, expects success, and returns the output.

    The working directory has a publisher key in key.pem.
    """
    monkeypatch.chdir(tmp_path)
    PublisherKey.generate().save("key.pem")

    def license_command(command):
        assert cli.main(["license", *command.split()]) == 0
        return capsys.readouterr()

    return license_command


@pytest.fixture
def sign_template(license_command):
    """Return a function that signs a template as out.lic, and returns the stderr lines."""

    def sign_template(template, codec="utf-8"):
        Path("template.txt").write_bytes(template.encode(codec))
        messages = license_command("sign template.txt out.lic --key key.pem").err.splitlines()
        license_file = read_license_file("out.lic")
        assert {check_signature(license_file, line) for line in license_file.features} == {
            SignatureStatus.VALID
        }
        return messages

    return sign_template


@pytest.mark.parametrize(
    "template, expected_summary",
    [
        (NODE_LOCKED_LINE, ["DRAW 2.0: any computer, permanent"]),
        (
            f"{NODE_LOCKED_LINE} TRIAL_DAYS=14",
            ["DRAW 2.0: any computer, a trial until 14 days after the first use"],
        ),
        (
            LINE_UNTIL_JUNE_2040.replace("ANY", "0A0027000002 START=1-jul-2039"),
            ["DRAW 2.0: computer 0A0027000002, from 2039-07-01, until 2040-06-30"],
        ),
        (
            f'{HEADER}PACKAGE ALL acme COMPONENTS="A:3.0:2"\nFEATURE ALL acme 1.0 permanent 4',
            ["ALL 1.0: 4 seats, permanent", "A 3.0 (in ALL): 8 seats, permanent"],
        ),
    ],
)
@pytest.mark.parametrize("codec", ["utf-8", "utf-16"])
def test_sign_prints_one_summary_line_per_feature(sign_template, template, expected_summary, codec):
    assert sign_template(template, codec) == expected_summary


def test_new_prints_summary_of_license(license_command):
    command = "new a.lic --servers 27000@a --hostids ANY --feature A=1 --expires 2040-01-31"
    assert license_command(f"{command} --key key.pem").err == "A 1.0: 1 seat, until 2040-01-31\n"


def test_sign_warns_that_attribute_with_spaces_is_ignored(sign_template):
    *warnings, summary_line = sign_template(f"{NODE_LOCKED_LINE} TRIAL_DAYS = 7")
    # Each of the three tokens gets a warning, and the license is not a trial.
    assert [warning.startswith("Warning: out.lic, line 1") for warning in warnings] == [True] * 3
    assert summary_line.endswith("permanent")


@pytest.mark.parametrize(
    "line",
    [
        NODE_LOCKED_LINE,
        f'{NODE_LOCKED_LINE} NOTICE="one \\\n two"',
        f"{NODE_LOCKED_LINE} \\\n SN=1",
    ],
)
def test_sign_warns_about_free_text_and_leaves_it_unsigned(sign_template, line):
    second_line = NODE_LOCKED_LINE.replace("DRAW", "B")
    messages = sign_template(f"{line}\nPaid by transfer\n{second_line}\nThanks")
    assert "Paid" in messages[0]
    assert "\nPaid by transfer\n" in Path("out.lic").read_text()


def test_sign_decodes_cp1252_template_with_warning(sign_template):
    owner = "B\u0153uf \u2013 5 \u20ac"
    assert "not UTF-8" in sign_template(f'{NODE_LOCKED_LINE} VENDOR_STRING="{owner}"', "cp1252")[0]
    assert read_license_file("out.lic").features[0].attribute("VENDOR_STRING") == owner


def test_sign_and_lint_warn_about_node_locked_package(sign_template, license_command):
    warning, summary_line = sign_template(
        f'PACKAGE DRAW acme 2.0 COMPONENTS="A B"\n{NODE_LOCKED_LINE}'
    )
    assert "components of DRAW require a license server" in warning
    assert summary_line.startswith("DRAW 2.0")
    assert "components of DRAW require a license server" in license_command("lint out.lic").out


def test_show_prints_trial_length(sign_template, license_command):
    sign_template(f"{NODE_LOCKED_LINE} TRIAL_DAYS=21")
    assert "expires 21 days after the first use" in license_command("show out.lic").out


@pytest.mark.parametrize(
    "renewal_start, is_seamless", [("1-jul-2040", True), ("2-jul-2040", False)]
)
def test_lint_warns_about_expiry_only_if_renewal_leaves_gap(
    sign_template, license_command, renewal_start, is_seamless
):
    renewal_line = LINE_UNTIL_JUNE_2040.replace("2040", "2041")
    sign_template(f"{LINE_UNTIL_JUNE_2040}\n{renewal_line} START={renewal_start}")
    # There is no warning long before the first line expires, or once the renewal has started.
    for day in ("2040-01-01", "2040-08-01"):
        assert license_command(f"lint out.lic --on {day}").out == "no errors, no warnings.\n"
    # Ten days before it expires, the warning depends on whether the renewal follows directly.
    assert ("no warnings" in license_command("lint out.lic --on 2040-06-20").out) is is_seamless


@pytest.mark.skipif(not hasattr(time, "tzset"), reason="needs a settable time zone")
@pytest.mark.parametrize(
    "zone, now, is_expired",
    [("EAST-13", "2040-06-30 20:00", False), ("WEST8", "2040-07-01 01:30", True)],
)
def test_show_and_lint_check_expiry_against_utc_date(
    sign_template, license_command, zone, now, is_expired
):
    class FrozenDatetime(datetime):
        @classmethod
        def now(cls, tz=None):
            instant = datetime.fromisoformat(now).replace(tzinfo=UTC)
            return datetime.fromtimestamp(instant.timestamp(), tz)

    sign_template(LINE_UNTIL_JUNE_2040)
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(summary, "datetime", FrozenDatetime)
            patch.setenv("TZ", zone)
            time.tzset()
            outputs = [license_command(f"{command} out.lic").out for command in ("show", "lint")]
    finally:
        time.tzset()
    assert ["expired" in output for output in outputs] == [is_expired, is_expired]


@pytest.mark.parametrize("lint_path, txt_name", [(".", "next.LIC.txt"), ("out.lic", "out.lic.txt")])
def test_lint_warns_about_license_file_with_txt_suffix(
    sign_template, license_command, lint_path, txt_name
):
    """Windows editors may append .txt, which Explorer then hides."""
    sign_template(LINE_UNTIL_JUNE_2040)
    Path(txt_name).write_text(NODE_LOCKED_LINE)
    output = license_command(f"lint {lint_path}").out
    assert f"{txt_name}, line 1, column 1: warning: This file is not read" in output


@pytest.mark.parametrize(
    "unusable_line, warning",
    [
        ("UPGRADE DRAW acme 1.0 2.0 permanent 2", "One line of DRAW has no effect"),
        ("INCREMENT DRAW acme 1.0 1-jan-2020 2", "One line of DRAW expired on 2020-01-01"),
    ],
)
def test_sign_warning_blames_one_line_if_feature_has_other_seats(
    sign_template, unusable_line, warning
):
    """An expired or ineffective line must not be reported as if the whole feature were unusable."""
    messages = sign_template(
        f"SERVER lic1 ANY\nVENDOR acme\nFEATURE DRAW acme 1.0 permanent 5\n{unusable_line}\n"
    )
    assert warning in " ".join(messages)
