"""Let a release store a site: a server with a settings file, which then grows into a triad.

Run it once, after ``store_server.py``: ``python -m tests.compat.programs.store_site COMMIT``.
"""

import json
import shutil
import sys
import tempfile
import time
from functools import partial
from pathlib import Path

from tests.compat.sites import OPTIONS, TERMS, sign_anew, use_by_group
from tests.support.processes.children import wait_until
from tests.support.processes.released_servers import (
    VersionedServer,
    read_etcd_keys,
    run_admin_command,
    run_installed_palserver,
    versioned_triad,
)
from tests.support.processes.servers import DAY_S
from tests.support.releases import STORED_FIXTURES_DIR, home_environment, release_source

source, target = release_source(sys.argv[1]), STORED_FIXTURES_DIR / sys.argv[1] / "site"

# Thousands of desktops on TLS have the same effect.
WITH_GROWN_TTL = """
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
SETTINGS = {
    "listen = 0.0.0.0": "listen = 127.0.0.1",
    "#options = FILE": "options = site.opt",
    "#ttl = S": "ttl = 77",
    "#alias = NAME": "alias = lic.example\nalias = lic2.example",
}


def save(name, value):
    """Write a file of JSON."""
    (target / name).write_text(json.dumps(value, indent=1) + "\n")


def copy(folder, name, *patterns):
    """Copy some files of a folder."""
    (target / name).mkdir(exist_ok=True)
    for pattern in patterns:
        shutil.copy(folder / pattern, target / name)


def report(node):
    """Return the use by group."""
    return use_by_group(json.loads(run_admin_command(node, "report", "--by-group", "--json")))


def settings(server):
    """The file of ``init`` as an administrator has edited it, and the services that name it."""
    run_installed_palserver(server, "init", "new", "--name=lic1")
    text = (server.directory / "new/palserver.ini").read_text()
    for before, after in SETTINGS.items():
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
        neutral = text.replace(sys.executable, "PYTHON").replace(str(server.directory), "/FOLDER")
        (target / name).write_text(neutral)
    server.command = [sys.executable, "-c", WITH_GROWN_TTL, "run", *flags]


def single(server):
    """A grown ttl, a loan with a guest, an idle seat, a lost extension, and a rule against cy."""
    sign_anew(server)
    server.start()
    facts = {"grown": server.checkout(user="cy").body["id"]}
    held, facts["guest"] = (server.checkout(user="bob").body["id"] for _ in range(2))
    loan = server.checkout(user="bob", for_s=DAY_S, replaces=held).body
    assert loan["replaced"] == held
    renew = partial(server.request, "POST", "/v1/renewals", {"ids": list(facts.values())})
    wait_until(lambda: str(renew().body["results"]).count("'ttl_s': 600") == 2, "grown ttls")
    idle = [server.checkout(user="dee").body["id"]]
    assert server.request("POST", "/v1/returns", {"ids": idle, "idle": idle}).status == 200
    source.run("store_loan", server.servername, **home_environment(target / "home"))
    (server.directory / "site.opt").write_text(f"{OPTIONS}EXCLUDE F USER cy\n")
    run_admin_command(server, "reread")
    server.stop()
    copy(server.directory, ".", "palserver.ini", "site.opt")
    names = "seats.db seats.mark history.db hosts.db events.db groups.json signers.json denied.json"
    copy(server.state_dir, "single", *names.split())
    save("single.json", {"wall_s": time.time(), "loan": loan["id"], "use": report(server), **facts})


def triad(folder):
    """Three clones of that server. They warn that their license ends soon."""
    with versioned_triad(folder, source) as made:
        last_day = time.strftime("%d-%b-%Y", time.gmtime(time.time() + 9 * DAY_S))
        made.write_license(F=TERMS.replace("permanent", last_day))
        for node in made.nodes:
            shutil.copytree(
                target / "single", node.state_dir, ignore=shutil.ignore_patterns("*.json")
            )
            (node.directory / f"{made.vendor}.opt").write_text(OPTIONS)
        master = made.start()
        assert made.checkout(user="bob").status == 201
        key = f"live/conditions/{made.nodes[2].servername}"
        wait_until(lambda: b'["' in read_etcd_keys(made)[0].get(key, [b""])[0], "a warning")
        facts = {"condition": json.loads(read_etcd_keys(made)[0][key][0]), "use": report(master)}
        for node in sorted(made.nodes, key=lambda node: node is master):
            node.stop()
        for node in made.nodes:
            names = "history.db hosts.db single-history.db single-hosts.db prefix.json"
            copy(node.state_dir, node.role, *names.split(), *["events.db"] * (node is master))
        keys = read_etcd_keys(made)[0].items()
        save("etcd.json", {key: value.decode(errors="surrogateescape") for key, (value, _) in keys})
        save("triad.json", {"wall_s": time.time(), **facts})


target.mkdir()
with tempfile.TemporaryDirectory() as scratch:
    with VersionedServer(Path(scratch, "single"), source) as first:
        settings(first)
        single(first)
    triad(Path(scratch, "triad"))
