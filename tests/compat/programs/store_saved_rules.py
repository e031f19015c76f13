"""Store a release's saved rules, its records of queued checkouts, and a few files of its commands.

Run it once: ``python -m tests.compat.programs.store_saved_rules COMMIT``. Before the release has a
commit, pass the current version instead.
"""

import json
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

from tests.support.processes.children import wait_until
from tests.support.processes.released_servers import ReleasedServerProcess, run_admin_command
from tests.support.releases import STORED_FIXTURES_DIR, home_environment, source_to_record

source = source_to_record(sys.argv[1])
fixture_dir = STORED_FIXTURES_DIR / sys.argv[1]

# The last rule is void, because its qualifier selects no license line.
OPTIONS = "MAX 1 G USER ann\nEXCLUDE F USER jörg\nEXCLUDE F:VERSION=0.1 USER eve\n"
SAVE_SERVERNAME = "import palclient; palclient.save_servername('1@own', app='draft')"


def store_text(directory, name, target):
    """Copy a text file to the fixtures, replacing ``directory`` with /FOLDER."""
    path = fixture_dir / target / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes((directory / name).read_bytes().replace(bytes(directory), b"/FOLDER"))


def store_server(directory):
    """Store the state of a server with two queued checkouts. Its options file is left out."""
    with ReleasedServerProcess(directory, source) as server:
        options_file = directory / f"{server.vendor}.opt"
        server.start()
        options_file.write_text(OPTIONS, "latin-1")
        run_admin_command(server, "reread", "--force")

        # Ann waits because of MAX, although G is full too. Cy waits for seats, although F is not.
        assert server.checkout(user="ann", feature="G").status == 201
        assert server.checkout(user="ann", feature="G", queue=True).status == 202
        assert server.checkout(user="bob", count=3).status == 201
        assert server.checkout(user="cy", count=2, queue=True).status == 202

        options_file.write_text(f"{OPTIONS}EXCLUDE F USER cy\n", "latin-1")
        run_admin_command(server, "reread")
        wait_until(lambda: "1 queued user" in server.warnings(), "it warns")
        server.stop()

    for name in ("options", "served", "denied"):
        store_text(directory, f"state/{name}.json", "rules")
    store_text(directory, "license.dat", "rules")
    for name in ("seats.db", "history.db"):
        with closing(sqlite3.connect(server.state_dir / name)) as database:
            database.execute("PRAGMA journal_mode = DELETE")  # Merges the write-ahead log.
        shutil.copy(server.state_dir / name, fixture_dir / "rules/state")
    (fixture_dir / "rules/facts.json").write_text(json.dumps({"wall_s": time.time()}) + "\n")


def store_saved_server(directory):
    """Store the file of a user who saved a server that the site's file does not name."""
    site_file = directory / "site/draft/palclient.ini"
    site_file.parent.mkdir(parents=True)
    site_file.write_text("[License]\nSERVERNAME=1@site\nLICENSE_ACCESS_KEY=the-key-of-the-site\n")
    env = source.env(
        **home_environment(directory / "home"), XDG_CONFIG_DIRS=str(directory / "site")
    )
    subprocess.run([sys.executable, "-c", SAVE_SERVERNAME], env=env, check=True)
    for owner in ("site", "home"):
        store_text(directory, f"{owner}/draft/palclient.ini", "user")


def store_redirect_report(directory):
    """Store the report of a search that found clients, an ambiguous file and an empty directory."""
    for number in range(1, 6):
        (directory / f"pcs/pc{number}").mkdir(parents=True)
    for number in range(1, 4):
        (directory / f"pcs/pc{number}/a.ini").write_text("[License]\nSERVERNAME=1@old\n")
    (directory / "pcs/pc4/tool.ini").write_text("[Main]\nServerName=old\n")
    command = source.command("command", *"redirect pcs --to 1@new --report report.csv".split())
    env = source.env(**home_environment(directory))
    assert subprocess.run(command, env=env, cwd=directory, check=False).returncode == 1
    store_text(directory, "report.csv", "redirect")


def store_orders(directory):
    """Store an order, and a replacement of the same day, whose ISSUED date is the next day."""
    for line in (
        "keygen key.pem",
        "new 1.lic --sign key.pem --servers 27000@lic1 --hostids ANY --feature F=5 --feature G=1",
        "new 2.lic --sign key.pem --like 1.lic --replace --feature F=4 --drop G",
    ):
        source.run("command", "license", *line.split(), cwd=directory)
    for name in ("1.lic", "2.lic"):
        store_text(directory, name, "orders")


for store_scenario in store_server, store_saved_server, store_redirect_report, store_orders:
    with tempfile.TemporaryDirectory() as temp_dir:
        store_scenario(Path(temp_dir))
