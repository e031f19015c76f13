"""Print the usage rows of the history files and etcd backups on the command line, as JSON.

This is for release 0.19.0. A backup is a JSON file with a list of days, each a list of hex values.
"""

import json
import sys
from pathlib import Path

from palserver.history.file import read_rows
from palserver.triad.history.backup import _decode_backup


def read(path):
    """Return the rows of a file or backup."""
    if path.suffix == ".db":
        return read_rows(path.parent, name=path.name)
    return _decode_backup([list(map(bytes.fromhex, day)) for day in json.loads(path.read_text())])


json.dump([read(Path(name)) for name in sys.argv[1:]], sys.stdout)
