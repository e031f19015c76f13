"""Client directories for tests of ``palclient redirect``."""

from pathlib import Path

NEW_SERVERNAME = "6200@new1,6200@new2,6200@new3"
CLIENT_INI = "[License]\nSERVERNAME=lic1\n"
UNRELATED_INI = "[Scanner]\nServerName=lic1\n"


def write_file(path: str, text: str = CLIENT_INI) -> Path:
    """Write a file, creating its directories."""
    file = Path(path)
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text, encoding="utf-8")
    return file
