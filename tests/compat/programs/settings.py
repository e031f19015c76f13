"""Print where a client keeps its loans, and what each variable, file and INI key does: JSON.

The working folder must be the user's home. The names below are typed by users, so they are spelled
out here, and not imported.
"""

import json
import logging
import os
import sys
from contextlib import suppress
from pathlib import Path
from unittest.mock import patch

import palclient
from fakeserver import FakeTriad

here, seen = Path.cwd(), {}
Path("ca.pem").touch()
Path("named.ini").write_text("[License]\nSERVERNAME=1@named\n")
VARIABLES = {
    "PALCLIENT_SERVERNAME": "1@variable",
    "PALCLIENT_INI": "named.ini",
    "PALCLIENT_TLS": "yes",
    "PALCLIENT_CAFILE": str(here / "ca.pem"),
    "PALCLIENT_PROXY": "http://127.0.0.1:1",
    "PALCLIENT_ACCESS_KEY": "0123456789abcdef",
}
KEYS = ("TLS=yes", "CAFILE=ca.pem", "PROXY=http://127.0.0.1:1", "LICENSE_ACCESS_KEY=0123456789abcd")


def settings(**search):
    """Return what is in force, as far as this version has such settings."""
    config = palclient.find_servername(**search)
    tls, proxy = getattr(config, "tls", None), getattr(config, "proxy", None)
    found = (
        str(config.servername),
        tls and tls.wanted and "TLS",
        tls and tls.ca_file and Path(tls.ca_file).name,
        proxy and "127.0.0.1" in str(proxy.choice) and "proxy",
        getattr(config, "access_key", None) and "access key",
    )
    return list(filter(None, found))


for name in ("Palisade_NetworkClient.ini", "palclient.ini"):
    for app in ("sketch", "palclient"):
        (file := here / app / name).parent.mkdir(exist_ok=True)
        file.write_text(f"[License]\nSERVERNAME=1@{app}\n")
        seen[f"{app}/{name}"] = settings(**{"app": app} if app == "sketch" else {})
        if name != "palclient.ini":
            file.unlink()
for name, value in VARIABLES.items():
    with patch.dict(os.environ, {name: value}):
        seen[name] = settings()
for line in KEYS:
    Path("keys.ini").write_text(f"[License]\nSERVERNAME=1@palclient\n{line}\n")
    seen[line] = settings(ini="keys.ini")

os.environ["PALCLIENT_LOG"] = "error"
triad = FakeTriad({"F": 1}, heartbeat_s=2, in_process=True)
with triad, palclient.Client(triad.servername, timeout=60) as client:
    client.checkout("F").checkin()
    seen["PALCLIENT_LOG"] = [logging.getLevelName(logging.getLogger("palclient").level)]
    with suppress(AttributeError):  # 87c3004 cannot borrow
        loan = Path(client.borrow("F", for_s=60).path)
        seen["loans"] = [loan.parent.relative_to(here).as_posix(), loan.suffix]
json.dump(seen, sys.stdout)
