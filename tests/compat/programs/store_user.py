"""Store a release's issued licenses and per-user state in ``tests/compat/stored``.

Run once for each release, after ``store.py`` and in the same way. The user's files go under
``home``, at the paths that the release chooses.
"""

import json
import os
import socket
import sys
import time
from datetime import date
from pathlib import Path

import palclient
from palclient.client import wall_clock
from palclient.config import INI_NAMES, ServerOverride
from palclient.config.user_settings import save_override
from palclient.dialog.local_terms import claim_reminder
from palclient.formats.access_key import AccessKey
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from palclient.licenses import computer
from palclient.platforms import machine

fixture_dir = Path(sys.argv[1]).resolve() / "user"
fixture_dir.mkdir()
os.environ.update(dict.fromkeys(("XDG_STATE_HOME", "XDG_CONFIG_HOME"), str(fixture_dir / "home")))
socket.gethostname = lambda: "pc1"
key = PublisherKey.generate()
expiry = date(2099, 12, 31)
floating_terms = {"servers": [Server(name="127.0.0.1", hostid="ANY", port=27000)]}

for name, feature, terms in (
    ("trial.lic", Feature("T", trial_days=30), {}),
    ("second-trial.lic", Feature("T", trial_days=30, trial_id="2"), {}),
    ("local.lic", Feature("L", expires=expiry, vendor_string="Köln"), {"hostid": "HOSTNAME=pc1"}),
    ("order.lic", Feature("F", seats=3), floating_terms),
    ("add-on.lic", Feature("F", seats=2), {**floating_terms, "add": True}),
):
    text = issue_license(key, vendor="stored", features=[feature], **terms)
    (fixture_dir / name).write_text(text, "utf-8")

metadata = {"publisher_key": key.public, "wall_s": time.time()}
for feature, name in (("T", "trial.lic"), ("L", "local.lic")):
    with palclient.checkout(
        feature, license_file=fixture_dir / name, publisher_keys=[key.public]
    ) as lease:
        metadata[name] = str(lease.license_expires)
palclient.save_servername("27000@saved", app="sketch")

# A crash has filled a saved file with NUL bytes, and the user saves the server again.
palclient.save_servername("1@lost", app="plot").write_bytes(bytes(32))
palclient.save_servername("1@again", app="plot")

# Record a computer ID from each possible source. The last computer gets two licenses.
metadata["computers"] = []
computer.machine_ids = tuple
for uuid, machine_id in (
    ("", ""),
    ("", "5f1c0b7e93d44a6c8e21f7a05b3d9c48"),
    ("4C4C4544-0042-3510-8052-B4C04F4E3332", "5f1c0b7e93d44a6c8e21f7a05b3d9c48"),
):
    machine.read_firmware_uuid = uuid.__str__
    machine.read_machine_id = machine_id.__str__
    identity = {"uuid": uuid, "machine_id": machine_id, "id": palclient.computer_id()}
    metadata["computers"].append(identity)
for feature in (
    Feature("A", expires=expiry, vendor_string="Köln"),
    Feature("B", vendor_string="b"),
):
    text = issue_license(key, vendor="stored", features=[feature], hostid=palclient.computer_id())
    palclient.install_license(
        text, license_file=fixture_dir / "installed.lic", publisher_keys=[key.public]
    )

# The user enters a server, TLS and an access key, overriding the site file.
os.environ["XDG_CONFIG_DIRS"] = str(fixture_dir / "site")
(fixture_dir / "site/draft").mkdir(parents=True)
site_settings = (
    "SERVERNAME=1@site\nTLS=no\nPROXY=http://proxy:3128\nLICENSE_ACCESS_KEY=the-key-of-the-site"
)
(fixture_dir / "site/draft/palclient.ini").write_text(f"[License]\n{site_settings}\n")
user_settings = {"tls": True, "access_key": AccessKey("the-key-of-the-user", "typed")}
save_override(
    ServerOverride(servername=palclient.parse_servername("1@own"), **user_settings),
    "draft",
    INI_NAMES,
)

# The user saves a server in a file that has an empty SERVERNAME, a CA file and a proxy.
for owner, settings in (
    ("site", "SERVERNAME=1@site\nLICENSE_ACCESS_KEY=the-key-of-the-site"),
    ("home", "SERVERNAME="),
):
    (fixture_dir / owner / "chart").mkdir()
    (fixture_dir / owner / "chart/palclient.ini").write_text(
        f"[License]\n{settings}\nCAFILE={owner}.pem\nPROXY=http://{owner}-proxy:3128\n"
    )
palclient.save_servername("1@own", app="chart")

assert claim_reminder("Sketch")
wall_clock.read_clock = lambda: metadata["wall_s"] + 10 * 86_400
name = "second-trial.lic"
with palclient.checkout("T", license_file=fixture_dir / name, publisher_keys=[key.public]) as lease:
    metadata[name] = str(lease.license_expires)
(fixture_dir / "facts.json").write_text(json.dumps(metadata, indent=1) + "\n")
