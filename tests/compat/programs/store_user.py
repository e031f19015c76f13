"""Write what a publisher issues, and what a user's programs keep, into ``tests/compat/stored``.

Run once for each release, after ``store.py`` and in the same way. ``home`` gets the user's files at
the places that the release has chosen for them.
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
from palclient.dialog.local_terms import claim_reminder
from palclient.formats.access_key import AccessKey
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from palclient.licenses import computer
from palclient.platforms import machine
from palclient.user_settings import save_override

target = Path(sys.argv[1]).resolve() / "user"
target.mkdir()
os.environ.update(dict.fromkeys(("XDG_STATE_HOME", "XDG_CONFIG_HOME"), str(target / "home")))
socket.gethostname = lambda: "pc1"
key, end = PublisherKey.generate(), date(2099, 12, 31)
pool = {"servers": [Server(name="127.0.0.1", hostid="ANY", port=27000)]}

for name, feature, terms in (
    ("trial.lic", Feature("T", trial_days=30), {}),
    ("second-trial.lic", Feature("T", trial_days=30, trial_id="2"), {}),
    ("local.lic", Feature("L", expires=end, vendor_string="Köln"), {"hostid": "HOSTNAME=pc1"}),
    ("order.lic", Feature("F", seats=3), pool),
    ("add-on.lic", Feature("F", seats=2), {**pool, "add": True}),
):
    text = issue_license(key, vendor="stored", features=[feature], **terms)
    (target / name).write_text(text, "utf-8")

facts = {"publisher_key": key.public, "wall_s": time.time()}
for feature, name in (("T", "trial.lic"), ("L", "local.lic")):
    with palclient.checkout(
        feature, license_file=target / name, publisher_keys=[key.public]
    ) as use:
        facts[name] = str(use.license_expires)
palclient.save_servername("27000@saved", app="sketch")

# A crash has filled a saved file with NUL bytes, and the user saves the server again.
palclient.save_servername("1@lost", app="plot").write_bytes(bytes(32))
palclient.save_servername("1@again", app="plot")

# The ID of a computer with each source of it; the last computer gets two licenses.
facts["computers"] = []
computer.machine_ids = tuple
for uuid, machine_id in (
    ("", ""),
    ("", "5f1c0b7e93d44a6c8e21f7a05b3d9c48"),
    ("4C4C4544-0042-3510-8052-B4C04F4E3332", "5f1c0b7e93d44a6c8e21f7a05b3d9c48"),
):
    machine.read_firmware_uuid, machine.read_machine_id = uuid.__str__, machine_id.__str__
    known = {"uuid": uuid, "machine_id": machine_id, "id": palclient.computer_id()}
    facts["computers"].append(known)
for feature in (Feature("A", expires=end, vendor_string="Köln"), Feature("B", vendor_string="b")):
    text = issue_license(key, vendor="stored", features=[feature], hostid=palclient.computer_id())
    palclient.install_license(
        text, license_file=target / "installed.lic", publisher_keys=[key.public]
    )

# The user has typed a server, with TLS and an access key, where the site's file has other settings.
os.environ["XDG_CONFIG_DIRS"] = str(target / "site")
(target / "site/draft").mkdir(parents=True)
site = "SERVERNAME=1@site\nTLS=no\nPROXY=http://proxy:3128\nLICENSE_ACCESS_KEY=the-key-of-the-site"
(target / "site/draft/palclient.ini").write_text(f"[License]\n{site}\n")
typed = {"tls": True, "access_key": AccessKey("the-key-of-the-user", "typed")}
save_override(
    ServerOverride(servername=palclient.parse_servername("1@own"), **typed), "draft", INI_NAMES
)

assert claim_reminder("Sketch")
wall_clock.read_clock = lambda: facts["wall_s"] + 10 * 86_400
name = "second-trial.lic"
with palclient.checkout("T", license_file=target / name, publisher_keys=[key.public]) as use:
    facts[name] = str(use.license_expires)
(target / "facts.json").write_text(json.dumps(facts, indent=1) + "\n")
