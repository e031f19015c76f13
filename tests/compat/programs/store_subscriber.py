"""Store a release's shop database, a subscriber's license keys, and a trial.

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

fixture_dir = Path(sys.argv[1]).resolve() / "subscriber"
fixture_dir.mkdir()
os.chdir(fixture_dir)
os.environ["XDG_STATE_HOME"] = str(fixture_dir / "home")
publisher = PublisherKey.generate()
today = datetime.now(UTC).date()
metadata = {"publisher_key": publisher.public, "wall_s": time.time()}
metadata["computer"] = {"uuid": "4C4C4544-0042-3510-8052-B4C04F4E3332", "machine_id": ""}
machine.read_firmware_uuid = metadata["computer"]["uuid"].__str__
machine.read_machine_id = str
computer.machine_ids = tuple


def issue(name, days):
    """Return a license for this computer."""
    features = [Feature(name, expires=today + timedelta(days))]
    return issue_license(
        publisher, vendor="stored", features=features, hostid=palclient.computer_id()
    )


def refuse_renewal():
    raise palclient.ActivationRefused("Die Karte ist abgelaufen.")


def raise_network_error():
    raise OSError("Network is unreachable")


def activate(license_file, name, *renewals, product="", add_on="", days_apart=0):
    """Activate a license key for the feature ``name``, renew it, and return the keyring.

    Each callback in ``renewals`` supplies the shop's response to one renewal, at intervals of
    ``days_apart``. ``add_on`` is extra license text that only the activation returns.
    """
    responses = [lambda: issue(name, 30) + add_on, *renewals]
    shop_product = palclient.Product(
        product or name, activate=lambda *_: responses.pop(0)(), renews=True
    )
    keyring = Keyring(shop_product, license_file, (bytes.fromhex(publisher.public),), name, "1.0")
    keyring.activate(f"KEY-OF-{name}")

    for number, _ in enumerate(renewals, 1):
        now = time.time() + number * days_apart * 86_400
        with patch("palclient.client.wall_clock.read_clock", return_value=now):
            keyring.renew_now()
    assert not responses
    return keyring


def move_key_files(stem):
    """Give the key file and its notes fixed names. The real ones depend on the license's path."""
    (key_file,) = Path("home/palclient/keys").glob("*.json")
    key_file.with_suffix(".notes").rename(f"{stem}.notes")
    key_file.rename(f"{stem}.json")


def store_key_notes():
    """Store license keys whose histories together set every field of the saved renewal state."""
    # A key that two products share.
    activate("noted.lic", "SHARED")
    activate("noted.lic", "SHARED", product="OTHER")
    # A key whose last seven renewals failed.
    activate("noted.lic", "FAILING", *[raise_network_error] * 7)
    # A key whose user has just clicked Buy.
    activate("noted.lic", "PAYING").note_purchase(time.time())
    # A key that the shop has refused twice, a month apart.
    activate("noted.lic", "CANCELED", refuse_renewal, refuse_renewal, days_apart=30)
    # A key whose add-on expired and was not renewed.
    activate(
        "noted.lic", "LAPSED", lambda: issue("LAPSED", 31), add_on=issue("ADDON", 0), days_apart=2
    )

    move_key_files("noted")


def store_keys():
    """Store four license keys, one for each possible renewal outcome."""
    for name, renew in (
        ("ACCEPTED", lambda: issue("ACCEPTED", 31)),
        ("REFUSED", refuse_renewal),
        ("UNREACHABLE", raise_network_error),
        ("UNUSABLE", lambda: issue("UNUSABLE", 31).replace("1.0", "2.0")),
    ):
        (stored_key,) = activate("license.lic", name, renew).read()
        assert stored_key.outcome.name == name
    move_key_files("keys")


def store_trial():
    """Store a trial created on the command line, and the record of its first use."""
    publisher.save("publisher.pem")
    options = "--sign publisher.pem --vendor stored --feature T --trial-days 14"
    assert main(["license", "new", "trial.lic", *options.split()]) == 0
    Path("publisher.pem").unlink()
    with palclient.checkout(
        "T", trial_file="trial.lic", publisher_keys=[publisher.public]
    ) as lease:
        metadata["trial_ends"] = str(lease.license_expires)


def store_license_backup():
    """Install a node-locked license over a server license, which leaves a backup of the latter."""
    servers = [Server(name="lic1", hostid="ANY", port=27000)]
    server_license = issue_license(
        publisher, vendor="stored", features=[Feature("F", seats=3)], servers=servers
    )
    Path("mixed.lic").write_text(server_license)
    palclient.install_license(
        issue("L", 30), license_file="mixed.lic", publisher_keys=[publisher.public]
    )


def store_shop_database():
    """Store a database of the example shop, with a row in every table."""
    shop = example.Shop("shop.db", publisher)
    computer_a, computer_b, computer_c = (f"{number:012X}" for number in (0xA1, 0xB2, 0xC3))
    keys = {
        "sale": shop.sell("17", "Müller & Söhne"),
        "subscription": shop.subscribe("18", "Example Ltd", 1, today + timedelta(90)),
        "blocked": shop.sell("19", "Example Ltd"),
    }
    shop.activate(keys["sale"], computer_a)
    shop.upgrade(keys["sale"], "2.0")

    # Remove a computer from the subscription in each way: by the publisher, and by the user.
    for computer_id, remove_computer in ((computer_c, shop.release), (computer_b, shop.deactivate)):
        shop.activate_online(keys["subscription"], computer_id)
        remove_computer(keys["subscription"], computer_id)
    shop.activate_online(keys["subscription"], computer_a)

    # Also store a subscription license for this computer, which covers all versions.
    subscriber_key = shop.subscribe("20", "Example Ltd", 1, today + timedelta(90))
    Path("all-versions.lic").write_text(
        shop.activate_online(subscriber_key, palclient.computer_id())
    )

    shop.block(keys["blocked"])
    metadata["sales"] = {name: json.loads(shop.show(key)) for name, key in keys.items()}


store_keys()
store_key_notes()
store_trial()
store_license_backup()
store_shop_database()
Path("facts.json").write_text(json.dumps(metadata, indent=1) + "\n")
