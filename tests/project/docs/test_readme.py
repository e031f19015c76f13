"""The README's INI file, its error message and its redirect are the real ones."""

import shlex
from pathlib import Path

import pytest

from palclient import ServerNameError, cli, find_servername
from tests.support.releases import home_environment
from tools.markdown import ROOT, blocks

NAME = "Palisade_NetworkClient.ini"


def shown(words):
    """Return the first block of README.md that has these words."""
    return next(each.text for each in blocks(ROOT / "README.md") if words in each.text)


@pytest.fixture(autouse=True)
def _own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, value in home_environment(tmp_path).items():
        monkeypatch.setenv(name, value)


def test_the_message_about_semicolons():
    Path(NAME).write_text(shown("[License]").replace(",2", ";2"))
    with pytest.raises(ServerNameError) as refused:
        find_servername(ini=NAME)
    assert str(refused.value) == shown("separated by semicolons").rstrip()


def test_the_redirect():
    (ini := Path("clients/pc1", NAME)).parent.mkdir(parents=True)
    ini.write_text(shown("[License]"))
    other = ini.with_name("upload.ini")
    other.write_text("[FTP]\nServerName=lic1\n")
    assert cli.main(shlex.split(shown("palclient redirect").replace("\\\n", ""))[1:]) == 0
    assert other.read_text() == "[FTP]\nServerName=lic1\n"
    assert str(find_servername(ini=ini).servername) == "27000@new1,27000@new2,27000@new3"
