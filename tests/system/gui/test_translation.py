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


def test_translation_template_is_up_to_date():
    """Run with ``PALCLIENT_REWRITE=1`` to regenerate the template."""
    require_gui(None, "xgettext")
    current_template = subprocess.check_output(
        ["sh", ROOT / "tools/translation_template.sh"], encoding="utf-8"
    )
    if os.environ.get("PALCLIENT_REWRITE"):
        TEMPLATE.write_text(current_template, "utf-8")
    # Versions of xgettext differ in their comments.
    stored_messages = sorted(MSGID.findall(TEMPLATE.read_text("utf-8")))
    assert stored_messages == sorted(MSGID.findall(current_template)), (
        "Rerun this test with PALCLIENT_REWRITE=1 to update palclient.pot."
    )


@pytest.fixture
def locale_dir(tmp_path):
    """Return a locale directory with a "French" catalog that wraps each message in «guillemets»."""
    require_gui(None, "msgfmt")
    source = MSGID.sub(r'msgid "\1"\nmsgstr "«\1»"', TEMPLATE.read_text("utf-8"))
    (directory := tmp_path / "locale/fr/LC_MESSAGES").mkdir(parents=True)
    command = ["msgfmt", "--check-format", "-o", directory / "palclient.mo", "-"]
    subprocess.run(command, input=source.encode(), check=True)
    return tmp_path / "locale"


def test_every_dialog_text_is_translated(start_application, server, locale_dir, toolkit):
    """The test catalog wraps each message in «». Input fields are reported in []."""
    # Cover both ways to install a catalog.
    prelude = f"import gettext, os, palclient; directory = {str(locale_dir)!r}\n"
    if toolkit == "Tk":
        prelude += "gettext.bindtextdomain('palclient', directory); os.environ['LANGUAGE'] = 'fr'\n"
    else:
        prelude += (
            "palclient.install_translation(gettext.translation('palclient', directory, ['fr']))\n"
        )
    server.start()
    dialog = start_application("OLD", prelude=prelude)

    # Visit three pages: the server prompt, a syntax error, and the expired feature OLD.
    for expected_text, next_input in (
        ("Enter your", "a;b;c"),
        ("commas,", server.servername),
        ("OLD has", ""),
    ):
        dialog.wait_for_text(expected_text)
        texts = [dialog.snapshot["title"], *dialog.snapshot["texts"]]
        assert [text for text in texts if text[0] + text[-1] not in ("«»", "[]")] == []
        if next_input:
            dialog.submit_text(next_input)


def test_guide_translation_steps_work_from_any_working_directory(tmp_path):
    require_gui(None, "msgfmt")
    install_code, compile_command = (
        block.text for block in blocks(ROOT / "docs/howto/customize-the-dialog.md")
    )
    (tmp_path / "de.po").write_text(MSGID.sub(r'msgid "\1"\nmsgstr "«\1»"', TEMPLATE.read_text()))
    subprocess.run(["sh", "-ec", compile_command], cwd=tmp_path, check=True, capture_output=True)
    print_message_code = "from palclient import PalError; print(ascii(PalError('').user_message))"
    (program := tmp_path / "program.py").write_text(f"{install_code}\n{print_message_code}")

    output = subprocess.check_output([sys.executable, program], cwd=tmp_path.parent, text=True)
    # The test catalog starts each message with «, which is U+00AB.
    assert output.startswith("'\\xab")
