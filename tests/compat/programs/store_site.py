"""Store a release's sample site: a server with a settings file, which then becomes a triad.

Run it once, after ``store_server.py``: ``python -m tests.compat.programs.store_site COMMIT``.
"""

import json
import shutil
import sys
import tempfile
import time
from functools import partial
from pathlib import Path

from tests.compat.sample_site import OPTIONS, TERMS, checkouts_by_group, sign_license_with_new_key
from tests.support.processes.children import wait_until
from tests.support.processes.released_servers import (
    ReleasedServerProcess,
    read_etcd_keys,
    run_admin_command,
    run_installed_palserver,
    versioned_triad,
)
from tests.support.processes.servers import DAY_S
from tests.support.releases import STORED_FIXTURES_DIR, home_environment, release_source

source = release_source(sys.argv[1])
fixture_dir = STORED_FIXTURES_DIR / sys.argv[1] / "site"

# Force the extended TTL that a server uses under the load of thousands of TLS clients.
SERVER_WITH_EXTENDED_TTL = """
import sys, palserver.cli
fixed_ttl = property(lambda _: 600.0, lambda *_: None)
try:
    from palserver.serving.growing_ttl import GrowingTtl  # releases up to b1775fb5
    GrowingTtl.grown_s = fixed_ttl
except ModuleNotFoundError:
    from palserver.node.adaptive_ttl import AdaptiveLeaseTtl
    AdaptiveLeaseTtl.extended_ttl_s = fixed_ttl
sys.exit(palserver.cli.main())
"""
INI_EDITS = {
    "listen = 0.0.0.0": "listen = 127.0.0.1",
    "#options = FILE": "options = site.opt",
    "#ttl = S": "ttl = 77",
    "#alias = NAME": "alias = lic.example\nalias = lic2.example",
}


def save_json(name, value):
    (fixture_dir / name).write_text(json.dumps(value, indent=1) + "\n")


def copy_to_fixtures(directory, subdirectory, *filenames):
    (fixture_dir / subdirectory).mkdir(exist_ok=True)
    for filename in filenames:
        shutil.copy(directory / filename, fixture_dir / subdirectory)


def report_checkouts_by_group(node):
    return checkouts_by_group(json.loads(run_admin_command(node, "report", "--by-group", "--json")))


def configure_and_store_services(server):
    """Give the server an edited ``palserver.ini``, and store service definitions that use it."""
    run_installed_palserver(server, "init", "new", "--name=lic1")
    text = (server.directory / "new/palserver.ini").read_text()
    for before, after in INI_EDITS.items():
        assert before in text
        text = text.replace(before, after)
    (ini := server.directory / "palserver.ini").write_text(text)
    (server.directory / "site.opt").write_text(OPTIONS)
    flags = "--config", ini, "--state-dir", server.state_dir
    for name, text in (
        (
            "palserver.service",
            run_installed_palserver(server, "service", "--user=palserver", *flags).stdout,
        ),
        ("windows-service.txt", source.run("windows_service", *flags)),
    ):
        portable_text = text.replace(sys.executable, "PYTHON").replace(
            str(server.directory), "/FOLDER"
        )
        (fixture_dir / name).write_text(portable_text)
    server.command = [sys.executable, "-c", SERVER_WITH_EXTENDED_TTL, "run", *flags]


def store_single_server(server):
    """Run a server, and save its state as a fixture with each kind of record added in 0.4.0.

    ``single.json`` gets the checkout IDs and usage that the upgrade tests expect.
    """
    sign_license_with_new_key(server)
    server.start()

    # cy holds an ordinary seat. bob's two checkouts share one, which the first then borrows.
    metadata = {"grown": server.checkout(user="cy").body["id"]}
    held_id, metadata["guest"] = (server.checkout(user="bob").body["id"] for _ in range(2))
    borrowed = server.checkout(user="bob", for_s=DAY_S, replaces=held_id).body
    assert borrowed["replaced"] == held_id

    # Renew the two leases that are not borrowed until both have the extended TTL.
    renew = partial(server.request, "POST", "/v1/renewals", {"ids": list(metadata.values())})
    wait_until(lambda: str(renew().body["results"]).count("'ttl_s': 600") == 2, "grown ttls")

    # dee's seat is checked in because it is idle.
    idle_ids = [server.checkout(user="dee").body["id"]]
    assert server.request("POST", "/v1/returns", {"ids": idle_ids, "idle": idle_ids}).status == 200

    # A client crashes while extending a borrowed seat.
    source.run("interrupted_extension", server.servername, **home_environment(fixture_dir / "home"))

    # A new rule excludes cy, who still holds a seat.
    (server.directory / "site.opt").write_text(f"{OPTIONS}EXCLUDE F USER cy\n")
    run_admin_command(server, "reread")

    server.stop()
    copy_to_fixtures(server.directory, ".", "palserver.ini", "site.opt")
    names = "seats.db seats.mark history.db hosts.db events.db groups.json signers.json denied.json"
    copy_to_fixtures(server.state_dir, "single", *names.split())
    save_json(
        "single.json",
        {
            "wall_s": time.time(),
            "loan": borrowed["id"],
            "use": report_checkouts_by_group(server),
            **metadata,
        },
    )


def store_triad(directory):
    """Run a triad, and save its state files and etcd keys as fixtures for upgrade tests.

    Each server starts with a copy of the stored single server's state. The license expires in nine
    days, so that the saved health report contains a warning.
    """
    with versioned_triad(directory, source) as triad:
        last_day = time.strftime("%d-%b-%Y", time.gmtime(time.time() + 9 * DAY_S))
        triad.write_license(F=TERMS.replace("permanent", last_day))
        for node in triad.nodes:
            shutil.copytree(
                fixture_dir / "single", node.state_dir, ignore=shutil.ignore_patterns("*.json")
            )
            (node.directory / f"{triad.vendor}.opt").write_text(OPTIONS)
        master = triad.start()
        assert triad.checkout(user="bob").status == 201

        # Wait until the tertiary's health report in etcd has a non-empty list of warnings.
        key = f"live/conditions/{triad.nodes[2].servername}"
        wait_until(lambda: b'["' in read_etcd_keys(triad)[0].get(key, [b""])[0], "a warning")
        metadata = {
            "condition": json.loads(read_etcd_keys(triad)[0][key][0]),
            "use": report_checkouts_by_group(master),
        }

        # Stop the master last, to avoid a failover.
        for node in sorted(triad.nodes, key=lambda node: node is master):
            node.stop()

        # Save each server's files. The event log is saved only for the master.
        for node in triad.nodes:
            names = "history.db hosts.db single-history.db single-hosts.db prefix.json"
            copy_to_fixtures(
                node.state_dir, node.role, *names.split(), *["events.db"] * (node is master)
            )

        keys = read_etcd_keys(triad)[0].items()
        save_json(
            "etcd.json", {key: value.decode(errors="surrogateescape") for key, (value, _) in keys}
        )
        save_json("triad.json", {"wall_s": time.time(), **metadata})


fixture_dir.mkdir()
with tempfile.TemporaryDirectory() as temp_dir:
    with ReleasedServerProcess(Path(temp_dir, "single"), source) as single_server:
        configure_and_store_services(single_server)
        store_single_server(single_server)
    store_triad(Path(temp_dir, "triad"))
