"""The template for translators is current, and a catalog made from it translates the dialog."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.processes.children import ROOT
from tests.support.processes.virtual_screen import require_gui
from tools.markdown import blocks

pytestmark = pytest.mark.slow

TEMPLATE = ROOT / "palclient/locale/palclient.pot"
MSGID = re.compile(r'^msgid "(.+)"\nmsgstr ""', re.MULTILINE)


def test_the_template_has_all_texts():
    """``PALCLIENT_REWRITE=1`` writes it."""
    require_gui(None, "xgettext")
    now = subprocess.check_output(["sh", ROOT / "tools/translation_template.sh"], encoding="utf-8")
    if os.environ.get("PALCLIENT_REWRITE"):
        TEMPLATE.write_text(now, "utf-8")
    # Versions of xgettext differ in their comments.
    assert sorted(MSGID.findall(TEMPLATE.read_text("utf-8"))) == sorted(MSGID.findall(now))


@pytest.fixture
def catalogs(tmp_path):
    """Return a folder with a language that puts each text in quotes."""
    require_gui(None, "msgfmt")
    source = MSGID.sub(r'msgid "\1"\nmsgstr "«\1»"', TEMPLATE.read_text("utf-8"))
    (folder := tmp_path / "locale/fr/LC_MESSAGES").mkdir(parents=True)
    command = ["msgfmt", "--check-format", "-o", folder / "palclient.mo", "-"]
    subprocess.run(command, input=source.encode(), check=True)
    return tmp_path / "locale"


def test_no_text_of_the_dialog_stays_english(start, server, catalogs, toolkit):
    # Both ways to install a catalog.
    before = f"import gettext, os, palclient; folder = {str(catalogs)!r}\n"
    if toolkit == "Tk":
        before += "gettext.bindtextdomain('palclient', folder); os.environ['LANGUAGE'] = 'fr'\n"
    else:
        before += (
            "palclient.install_translation(gettext.translation('palclient', folder, ['fr']))\n"
        )
    server.start()
    user = start("OLD", before=before)
    for words, typed in (("Enter your", "a;b;c"), ("commas,", server.servername), ("OLD has", "")):
        user.sees(words)
        texts = [user.shown["title"], *user.shown["texts"]]
        assert [text for text in texts if text[0] + text[-1] not in ("«»", "[]")] == []
        if typed:
            user.types(typed)


def test_the_steps_of_the_guide_translate_a_program_that_starts_elsewhere(tmp_path):
    require_gui(None, "msgfmt")
    install, compile_it = (
        each.text for each in blocks(ROOT / "docs/howto/customize-the-dialog.md")
    )
    (tmp_path / "de.po").write_text(MSGID.sub(r'msgid "\1"\nmsgstr "«\1»"', TEMPLATE.read_text()))
    subprocess.run(["sh", "-ec", compile_it], cwd=tmp_path, check=True, capture_output=True)
    show = "from palclient import PalError; print(ascii(PalError('').user_message))"
    (program := tmp_path / "program.py").write_text(f"{install}\n{show}")
    said = subprocess.check_output([sys.executable, program], cwd=tmp_path.parent, text=True)
    assert said.startswith("'\\xab")
