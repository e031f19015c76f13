"""Write a small sample of each file format to a directory in ``tests/compat/stored``.

Run once for each release, with its source on PYTHONPATH: ``store.py DIRECTORY``.
"""

import json
import shutil
import sys
import tempfile
from contextlib import chdir, redirect_stdout
from pathlib import Path
from types import SimpleNamespace

import palclient
from fakeserver import FakeTriad
from palclient import Client, Holder
from palclient.cli import main

fixture_dir = Path(sys.argv[1]).resolve()
HOLDER = Holder(user="usér", host="pc1")
metadata = {}


def store_fake_triad_state():
    """Store the state after a failover. The killed primary still lists a seat checked in since."""
    triad = FakeTriad({"F": 4}, heartbeat_s=0.5, ttl_s=600, state_dir="state", fsync=True)
    with triad, Client(triad.servername, holder=HOLDER, timeout=30) as client:
        triad.wait_until_serving(30)
        first = client.checkout("F", count=2)
        returned = client.checkout("F")
        triad.primary.kill()
        second = client.checkout("F")
        returned.checkin()
        metadata["held"] = {
            lease.grant.id: {"seq": lease.grant.seq, "count": lease.grant.count}
            for lease in (first, second)
        }
        metadata.update(returned=returned.grant.id, term=second.grant.term)
        ignored = shutil.ignore_patterns("claim", "debug.log", "*.jsonl", "*.txt", "std*")
        shutil.copytree("state", fixture_dir / "state", ignore=ignored)


def store_redirect_files():
    """Store a journal and CSV and JSON reports, replacing the working directory with FOLDER."""
    Path("a.ini").write_bytes(b"[License]\r\nSERVERNAME=1@old\r\n")
    with open("report.json", "w") as file, redirect_stdout(file):
        options = "--to 1@new --journal journal.jsonl --report report.csv --json"
        main(["redirect", "a.ini", "missing.ini", *options.split()])
    for name in ("a.ini", "journal.jsonl", "report.csv", "report.json"):
        (fixture_dir / name).write_bytes(
            Path(name).read_bytes().replace(bytes(Path.cwd()), b"FOLDER")
        )


def store_search_reports():
    """Save the CSV and JSON reports of a redirect dry run as fixtures.

    They cover an unrelated INI file, an invalid one found by searching a directory, and an invalid
    one named on the command line.
    """
    Path("apps").mkdir()
    Path("apps/mail.ini").write_text("[SMTP]\nServerName=smtp.example.com\n")
    for name in ("apps/searched.ini", "named.ini"):
        Path(name).write_text("[License]\nSERVERNAME=@@\n")

    with open("search.json", "w") as file, redirect_stdout(file):
        options = "--port 2 --dry-run --report search.csv --json"
        main(["redirect", "apps", "named.ini", *options.split()])

    # Replace the working directory with a placeholder, to make the reports portable.
    for name in ("search.csv", "search.json"):
        (fixture_dir / name).write_bytes(
            Path(name).read_bytes().replace(bytes(Path.cwd()), b"FOLDER")
        )


def store_registry_journal():
    """Store the journal of a redirect that changed a file and a value in a stub registry."""
    from palclient.platforms import registry

    values = {"ACME_LICENSE_FILE": r"C:\a.lic;1@old"}
    registry.get_registry = lambda: SimpleNamespace(
        read=lambda key: dict(values) if key == r"HKLM\SOFTWARE\FLEXlm License Manager" else {},
        replace=lambda _key, name, text: values.update({name: text}),
        get_user=lambda: "S-1-5-21-1-1001",
        list_users=list,
        announce_environment=list,
    )
    Path("a.ini").write_bytes(b"[License]\r\nSERVERNAME=1@old\r\n")
    main(["redirect", "a.ini", "--registry=acme", "--to=1@new", "--journal=registry.jsonl"])
    journal = Path("registry.jsonl").read_bytes()
    (fixture_dir / "registry.jsonl").write_bytes(journal.replace(bytes(Path.cwd()), b"FOLDER"))


def store_signed_license():
    """No key file is stored, because the signatures contain the public key."""
    options = "--servers 27000@lic1 --hostids 0000000000a1 --feature F=4 --feature G=1"
    main(["license", "new", str(fixture_dir / "license.dat"), *options.split()])


def store_borrowed_seat():
    """Store a signed borrowed seat, owned by a fixed machine ID and user ID."""
    from palclient.client.sources.borrowed import files

    files.read_machine_id = lambda: "machine"
    files.read_user_id = lambda: "user"
    files.get_directory = Path.cwd
    with FakeTriad({"F": 4}, signed=True) as triad:
        metadata["publisher_key"] = key = triad.publisher_keys[0]
        with Client(triad.servername, holder=HOLDER, publisher_keys=[key]) as client:
            shutil.copy(
                client.borrow("F", for_s=86400, count=2).path, fixture_dir / "borrowed.json"
            )


fixture_dir.mkdir(parents=True)
with tempfile.TemporaryDirectory() as temp_dir, chdir(temp_dir):
    store_fake_triad_state()
    store_redirect_files()
    store_search_reports()
    store_signed_license()
    if hasattr(Client, "borrow"):
        store_borrowed_seat()
    if palclient.__version__ != "0.1.0":
        store_registry_journal()
(fixture_dir / "facts.json").write_text(json.dumps(metadata, indent=1) + "\n")
