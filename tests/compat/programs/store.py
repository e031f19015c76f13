"""Write one small file of each format into a folder of ``tests/compat/stored``.

Run once for each release, with its source on PYTHONPATH: ``store.py FOLDER``.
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

target = Path(sys.argv[1]).resolve()
HOLDER = Holder(user="usér", host="pc1")
facts = {}


def node_state():
    """Two terms. The primary missed the second, and still has a seat that was returned."""
    triad = FakeTriad({"F": 4}, heartbeat_s=0.5, ttl_s=600, state_dir="state", fsync=True)
    with triad, Client(triad.servername, holder=HOLDER, timeout=30) as client:
        triad.wait_until_serving(30)
        first, returned = client.checkout("F", count=2), client.checkout("F")
        triad.primary.kill()
        second = client.checkout("F")
        returned.checkin()
        facts["held"] = {
            each.grant.id: {"seq": each.grant.seq, "count": each.grant.count}
            for each in (first, second)
        }
        facts.update(returned=returned.grant.id, term=second.grant.term)
        others = shutil.ignore_patterns("claim", "debug.log", "*.jsonl", "*.txt", "std*")
        shutil.copytree("state", target / "state", ignore=others)


def redirect():
    """A journal and both reports, with FOLDER in the place of the working folder."""
    Path("a.ini").write_bytes(b"[License]\r\nSERVERNAME=1@old\r\n")
    with open("report.json", "w") as file, redirect_stdout(file):
        options = "--to 1@new --journal journal.jsonl --report report.csv --json"
        main(["redirect", "a.ini", "missing.ini", *options.split()])
    for name in ("a.ini", "journal.jsonl", "report.csv", "report.json"):
        (target / name).write_bytes(Path(name).read_bytes().replace(bytes(Path.cwd()), b"FOLDER"))


def search_reports():
    """Both reports of an unrelated file, and of two failures: one searched for, one named."""
    Path("apps").mkdir()
    Path("apps/mail.ini").write_text("[SMTP]\nServerName=smtp.example.com\n")
    for name in ("apps/searched.ini", "named.ini"):
        Path(name).write_text("[License]\nSERVERNAME=@@\n")
    with open("search.json", "w") as file, redirect_stdout(file):
        options = "--port 2 --dry-run --report search.csv --json"
        main(["redirect", "apps", "named.ini", *options.split()])
    for name in ("search.csv", "search.json"):
        (target / name).write_bytes(Path(name).read_bytes().replace(bytes(Path.cwd()), b"FOLDER"))


def registry_journal():
    """A journal of a file and a value, whose registry is a dictionary."""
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
    (target / "registry.jsonl").write_bytes(journal.replace(bytes(Path.cwd()), b"FOLDER"))


def signed_license():
    """Its signatures contain the public key."""
    options = "--servers 27000@lic1 --hostids 0000000000a1 --feature F=4 --feature G=1"
    main(["license", "new", str(target / "license.dat"), *options.split()])


def borrowed_seat():
    """A signed seat of a fixed owner."""
    from palclient.client.sources.borrowed import files

    files.read_machine_id = lambda: "machine"
    files.read_user_id = lambda: "user"
    files.get_directory = Path.cwd
    with FakeTriad({"F": 4}, signed=True) as triad:
        facts["publisher_key"] = key = triad.publisher_keys[0]
        with Client(triad.servername, holder=HOLDER, publisher_keys=[key]) as client:
            shutil.copy(client.borrow("F", for_s=86400, count=2).path, target / "borrowed.json")


target.mkdir(parents=True)
with tempfile.TemporaryDirectory() as folder, chdir(folder):
    node_state()
    redirect()
    search_reports()
    signed_license()
    if hasattr(Client, "borrow"):
        borrowed_seat()
    if palclient.__version__ != "0.1.0":
        registry_journal()
(target / "facts.json").write_text(json.dumps(facts, indent=1) + "\n")
