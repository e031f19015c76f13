"""Print as JSON the effect of each client setting, and where borrowed seats are stored.

The working directory must be the user's home. Users type the names below, so they are spelled out
here rather than imported.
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

home = Path.cwd()
effects = {}
Path("ca.pem").touch()
Path("named.ini").write_text("[License]\nSERVERNAME=1@named\n")
ENVIRONMENT_VARIABLES = {
    "PALCLIENT_SERVERNAME": "1@variable",
    "PALCLIENT_INI": "named.ini",
    "PALCLIENT_TLS": "yes",
    "PALCLIENT_CAFILE": str(home / "ca.pem"),
    "PALCLIENT_PROXY": "http://127.0.0.1:1",
    "PALCLIENT_ACCESS_KEY": "0123456789abcdef",
}
INI_LINES = (
    "TLS=yes",
    "CAFILE=ca.pem",
    "PROXY=http://127.0.0.1:1",
    "LICENSE_ACCESS_KEY=0123456789abcd",
)


def effective_settings(**search):
    """Return the SERVERNAME and a label for each active setting that this version supports."""
    config = palclient.find_servername(**search)
    tls = getattr(config, "tls", None)
    proxy = getattr(config, "proxy", None)
    labels = (
        str(config.servername),
        tls and tls.wanted and "TLS",
        tls and tls.ca_file and Path(tls.ca_file).name,
        proxy and "127.0.0.1" in str(proxy.choice) and "proxy",
        getattr(config, "access_key", None) and "access key",
    )
    return list(filter(None, labels))


for name in ("Palisade_NetworkClient.ini", "palclient.ini"):
    for app in ("sketch", "palclient"):
        (file := home / app / name).parent.mkdir(exist_ok=True)
        file.write_text(f"[License]\nSERVERNAME=1@{app}\n")
        effects[f"{app}/{name}"] = effective_settings(**{"app": app} if app == "sketch" else {})
        if name != "palclient.ini":
            file.unlink()
for name, value in ENVIRONMENT_VARIABLES.items():
    with patch.dict(os.environ, {name: value}):
        effects[name] = effective_settings()
for line in INI_LINES:
    Path("keys.ini").write_text(f"[License]\nSERVERNAME=1@palclient\n{line}\n")
    effects[line] = effective_settings(ini="keys.ini")

os.environ["PALCLIENT_LOG"] = "error"
triad = FakeTriad({"F": 1}, heartbeat_s=2, in_process=True)
with triad, palclient.Client(triad.servername, timeout=60) as client:
    client.checkout("F").checkin()
    effects["PALCLIENT_LOG"] = [logging.getLevelName(logging.getLogger("palclient").level)]
    with suppress(AttributeError):  # 87c3004 cannot borrow
        seat_file = Path(client.borrow("F", for_s=60).path)
        effects["loans"] = [seat_file.parent.relative_to(home).as_posix(), seat_file.suffix]
json.dump(effects, sys.stdout)
