"""Build the redirect tool as one file: ``python -I -S tools/pyz.py palclient-redirect.pyz`` (R9).

The file contains palclient without the commands that borrow or start a fake triad. Run the build
without site-packages: it fails if a command needs a third-party package.
"""

from __future__ import annotations

import py_compile
import sys
import tempfile
import zipapp
from pathlib import Path
from shutil import copy

ROOT = Path(__file__).resolve().parents[1]
LEFT_OUT = ("palclient/cli/borrow.py", "palclient/cli/demo.py", "palclient/cli/triad.py")
MAIN = """\
import sys
if sys.version_info < (3, 11):
    sys.exit("This needs Python 3.11 or later; it was started with %d.%d." % sys.version_info[:2])
from palclient.__main__ import main
sys.exit(main(is_redirect_tool=True))
"""


def check_imports() -> None:
    """Import what the commands need when they run."""
    sys.path.insert(0, str(ROOT))
    import palclient.cli
    import palclient.cli.verify
    import palclient.client.client
    import palclient.diagnosis.bundle
    import palclient.diagnosis.doctor
    import palclient.redirect.run_history

    palclient.cli.import_commands()


def build(target: Path) -> None:
    """Write the tool to ``target``."""
    with tempfile.TemporaryDirectory() as folder:
        for file in sorted((ROOT / "palclient").rglob("*.py")):
            name = file.relative_to(ROOT)
            if name.as_posix() not in LEFT_OUT:
                Path(folder, name).parent.mkdir(parents=True, exist_ok=True)
                copy(file, Path(folder, name))
                # Python caches no bytecode for an archive. Other versions ignore this file.
                py_compile.compile(
                    str(file),
                    cfile=str(Path(folder, name).with_suffix(".pyc")),
                    dfile=name.as_posix(),
                    doraise=True,
                    invalidation_mode=py_compile.PycInvalidationMode.CHECKED_HASH,
                )
        Path(folder, "__main__.py").write_text(MAIN, encoding="utf-8")
        zipapp.create_archive(folder, target, interpreter="/usr/bin/env python3", compressed=True)


if __name__ == "__main__":
    check_imports()
    build(Path(sys.argv[1]))
