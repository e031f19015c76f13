"""``palclient license sign``: its summary, and its warnings about a template."""

from __future__ import annotations

from pathlib import Path

import pytest

from palclient import cli, read_license_file
from tests.support.license_cli import LINE_UNTIL_JUNE_2040, NODE_LOCKED_LINE

HEADER = "SERVER lic1 0A0027000001 27000\nVENDOR acme\n"


@pytest.mark.parametrize(
    "attribute, warning",
    [("trial_days=30", "Use TRIAL_DAYS"), ("START=1-jan-2091", "2090-01-01, before it starts")],
)
def test_sign_warns_about_likely_mistake_in_attribute(
    tmp_path, monkeypatch, capsys, attribute, warning
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "t.txt").write_text(
        f"FEATURE F v 1.0 1-jan-2090 uncounted HOSTID=DEMO {attribute}\n"
    )
    cli.main(["license", "keygen", "key.pem"])
    assert cli.main(["license", "sign", "t.txt", "a.lic", "--key", "key.pem"]) == 0
    assert warning in capsys.readouterr().err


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
