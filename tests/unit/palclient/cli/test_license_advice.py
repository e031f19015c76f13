"""What ``palclient license`` suggests."""

import pytest

from palclient import cli


def test_show_quotes_file_name_in_suggested_command(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "Q&A 2.lic").write_text("SERVER a ANY\nFEATURE f v 1.0 never 1\n")
    cli.main(["license", "show", "Q&A 2.lic"])
    assert 'license lint "Q&A 2.lic"' in capsys.readouterr().err


def test_lint_suggests_closest_feature_for_typo_at_start_or_end(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    names = ["mesher", "solver", *(f"{letter}{n}" for letter in "amsz" for n in range(9))]
    (tmp_path / "a").write_text("".join(f"FEATURE {name} v 1.0 permanent 1\n" for name in names))
    (tmp_path / "b").write_text("INCLUDE besher USER u\nINCLUDE solve1 USER u\n")
    cli.main(["license", "lint", "a", "--options", "b"])
    output = "".join(capsys.readouterr())
    assert "Did you mean mesher?" in output
    assert "Did you mean solver?" in output


def test_new_warns_about_generated_key_and_past_expiry(tmp_path, monkeypatch, capsys):
    """Either may be a mistake that only the customer would notice."""
    monkeypatch.chdir(tmp_path)
    command = "license new --servers 27000@a --hostids ANY --feature F=1 --sign key.pem".split()
    stderr_by_run = []
    for arguments in (["a.dat"], ["b.dat"], ["c.dat", "--expires", "2020-01-01"]):
        assert cli.main([*command, *arguments]) == 0
        stderr_by_run.append(capsys.readouterr().err)
    assert "key.pem did not exist" in stderr_by_run[0]
    # The second run reuses the key, so it prints only the summary.
    assert stderr_by_run[1] == "F 1.0: 1 seat, permanent\n"
    assert "expired on 2020-01-01" in stderr_by_run[2]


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
