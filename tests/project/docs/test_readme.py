"""The README's sample INI file, error message and redirect command match real behavior."""

import shlex
from pathlib import Path

import pytest

from palclient import ServerNameError, cli, find_servername
from tests.support.releases import home_environment
from tools.markdown import ROOT, blocks

INI_NAME = "Palisade_NetworkClient.ini"


def readme_block(text):
    """Return the first code block in README.md that contains ``text``."""
    return next(block.text for block in blocks(ROOT / "README.md") if text in block.text)


@pytest.fixture(autouse=True)
def _use_temporary_home_and_cwd(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, value in home_environment(tmp_path).items():
        monkeypatch.setenv(name, value)


def test_readme_shows_actual_error_for_semicolon_separated_servers():
    # Turn the sample's "...,27000@..." into "...;27000@...".
    Path(INI_NAME).write_text(readme_block("[License]").replace(",2", ";2"))
    with pytest.raises(ServerNameError) as exc_info:
        find_servername(ini=INI_NAME)
    assert str(exc_info.value) == readme_block("separated by semicolons").rstrip(), (
        "Update the error message in README.md."
    )


def test_readme_redirect_command_changes_only_license_ini_files():
    (ini := Path("clients/pc1", INI_NAME)).parent.mkdir(parents=True)
    ini.write_text(readme_block("[License]"))
    unrelated_ini = ini.with_name("upload.ini")
    unrelated_ini.write_text("[FTP]\nServerName=lic1\n")
    exit_code = cli.main(shlex.split(readme_block("palclient redirect").replace("\\\n", ""))[1:])
    assert exit_code == 0, "Fix the redirect command in README.md."
    assert unrelated_ini.read_text() == "[FTP]\nServerName=lic1\n"
    assert str(find_servername(ini=ini).servername) == "27000@new1,27000@new2,27000@new3"
