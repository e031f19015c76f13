"""Write what a publisher issues, and what a user's programs keep, into ``tests/compat/stored``.

Run once for each release since 0.3.0, after ``store.py`` and in the same way. ``home`` gets the
user's files at the places that the release has chosen for them.
"""

import json
import os
import socket
import sys
import time
from datetime import date
from pathlib import Path

import palclient
from palclient.issuing import Feature, PublisherKey, Server, issue_license

target = Path(sys.argv[1]).resolve() / "user"
target.mkdir()
os.environ.update(dict.fromkeys(("XDG_STATE_HOME", "XDG_CONFIG_HOME"), str(target / "home")))
socket.gethostname = lambda: "pc1"
key, end = PublisherKey.generate(), date(2099, 12, 31)
pool = {"servers": [Server(name="127.0.0.1", hostid="ANY", port=27000)]}

for name, feature, terms in (
    ("trial.lic", Feature("T", trial_days=30), {}),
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
(target / "facts.json").write_text(json.dumps(facts, indent=1) + "\n")
