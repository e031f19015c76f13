"""Write what a shop and its subscriber keep, and the files of a trial, into ``stored``.

Run once for each release, after ``store.py`` and in the same way, with the release's ``examples``
on PYTHONPATH too.
"""
# ruff: noqa: I001 - it imports modules of the release, which may have moved since

import json
import os
import sys
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import patch

import palclient
from examples import shop as example
from palclient.cli import main
from palclient.keys.keyring import Keyring
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from palclient.licenses import computer
from palclient.platforms import machine

target = Path(sys.argv[1]).resolve() / "subscriber"
target.mkdir()
os.chdir(target)
os.environ["XDG_STATE_HOME"] = str(target / "home")
publisher, today = PublisherKey.generate(), datetime.now(UTC).date()
facts = {"publisher_key": publisher.public, "wall_s": time.time()}
facts["computer"] = {"uuid": "4C4C4544-0042-3510-8052-B4C04F4E3332", "machine_id": ""}
machine.read_firmware_uuid, machine.read_machine_id = facts["computer"]["uuid"].__str__, str
computer.machine_ids = tuple


def issue(name, days):
    """Return a license for this computer."""
    sold = [Feature(name, expires=today + timedelta(days))]
    return issue_license(publisher, vendor="stored", features=sold, hostid=palclient.computer_id())


def refuse():
    raise palclient.ActivationRefused("Die Karte ist abgelaufen.")


def fail():
    raise OSError("Network is unreachable")


def activate(license_file, name, *renewals, product="", add_on="", days_apart=0):
    """Activate the key of a feature, and renew it once with each of these responses."""
    responses = [lambda: issue(name, 30) + add_on, *renewals]
    sold = palclient.Product(product or name, activate=lambda *_: responses.pop(0)(), renews=True)
    keyring = Keyring(sold, license_file, (bytes.fromhex(publisher.public),), name, "1.0")
    keyring.activate(f"KEY-OF-{name}")
    for number, _ in enumerate(renewals, 1):
        now = time.time() + number * days_apart * 86_400
        with patch("palclient.client.wall_clock.read_clock", return_value=now):
            keyring.renew_now()
    assert not responses
    return keyring


def move_key_files(stem):
    """Give them a fixed name; their own depends on the folder of the license file."""
    (kept,) = Path("home/palclient/keys").glob("*.json")
    kept.with_suffix(".notes").rename(f"{stem}.notes")
    kept.rename(f"{stem}.json")


def notes():
    """One key for each member of the key notes."""
    activate("noted.lic", "SHARED")
    activate("noted.lic", "SHARED", product="OTHER")
    activate("noted.lic", "FAILING", *[fail] * 7)
    activate("noted.lic", "PAYING").note_purchase(time.time())
    activate("noted.lic", "CANCELED", refuse, refuse, days_apart=30)
    activate(
        "noted.lic", "LAPSED", lambda: issue("LAPSED", 31), add_on=issue("ADDON", 0), days_apart=2
    )
    move_key_files("noted")


def keys():
    """Four keys, each for a feature of its own, whose renewals have had the four outcomes."""
    for name, renew in (
        ("ACCEPTED", lambda: issue("ACCEPTED", 31)),
        ("REFUSED", refuse),
        ("UNREACHABLE", fail),
        ("UNUSABLE", lambda: issue("UNUSABLE", 31).replace("1.0", "2.0")),
    ):
        (kept,) = activate("license.lic", name, renew).read()
        assert kept.outcome.name == name
    move_key_files("keys")


def trial():
    """A trial from the command line, and the record of its first use."""
    publisher.save("publisher.pem")
    options = "--sign publisher.pem --vendor stored --feature T --trial-days 14"
    assert main(["license", "new", "trial.lic", *options.split()]) == 0
    Path("publisher.pem").unlink()
    with palclient.checkout("T", trial_file="trial.lic", publisher_keys=[publisher.public]) as use:
        facts["trial_ends"] = str(use.license_expires)


def copy_of_a_license():
    """A ``license_file`` had a server's license, of which the installation keeps a copy."""
    servers = [Server(name="lic1", hostid="ANY", port=27000)]
    pool = issue_license(
        publisher, vendor="stored", features=[Feature("F", seats=3)], servers=servers
    )
    Path("mixed.lic").write_text(pool)
    palclient.install_license(
        issue("L", 30), license_file="mixed.lic", publisher_keys=[publisher.public]
    )


def sales():
    """A row in each table of the example shop."""
    shop = example.Shop("shop.db", publisher)
    a, b, c = (f"{number:012X}" for number in (0xA1, 0xB2, 0xC3))
    sold = {
        "sale": shop.sell("17", "Müller & Söhne"),
        "subscription": shop.subscribe("18", "Example Ltd", 1, today + timedelta(90)),
        "blocked": shop.sell("19", "Example Ltd"),
    }
    shop.activate(sold["sale"], a)
    shop.upgrade(sold["sale"], "2.0")
    for computer_id, leave in ((c, shop.release), (b, shop.deactivate)):
        shop.activate_online(sold["subscription"], computer_id)
        leave(sold["subscription"], computer_id)
    shop.activate_online(sold["subscription"], a)
    own = shop.subscribe("20", "Example Ltd", 1, today + timedelta(90))
    Path("all-versions.lic").write_text(shop.activate_online(own, palclient.computer_id()))
    shop.block(sold["blocked"])
    facts["sales"] = {name: json.loads(shop.show(key)) for name, key in sold.items()}


keys()
notes()
trial()
copy_of_a_license()
sales()
Path("facts.json").write_text(json.dumps(facts, indent=1) + "\n")
