"""palserver shows what a release showed: routes, metrics, reports, commands, and keys in etcd.

Both versions get the same uses. Each use gives facts; today's may be more, but none may be gone.
"""

import csv
import json
import re

import pytest
from prometheus_client.parser import text_string_to_metric_families

from palserver.history.denials import UNLICENSED
from tests.support.processes.children import wait_until
from tests.support.processes.console import ConsoleClient
from tests.support.processes.released_servers import (
    FEATURES,
    VersionedServer,
    assert_sample_records_preserved,
    create_sample_records,
    install_version,
    read_etcd_keys,
    run_admin_command,
    run_installed_palserver,
    set_password,
    versioned_triad,
)
from tests.support.processes.servers import new_checkout_id
from tests.support.releases import (
    COMPARED_RELEASES,
    CURRENT_SOURCE,
    DESKTOP_RELEASES,
    SERVER_RELEASES,
    SETTINGS_FILE_RELEASES,
    release_source,
)

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(400)]

COUNTS = "total in_use queued position count limit peak checkouts denials no_seat".split()
FIXED = {*COUNTS, *"type kind code exit_code feature user state role protocol idle_s".split()}
"""Members whose values the uses determine."""


def members(value, path=""):
    """Yield the path of each member of JSON, its type, and its value if that is fixed."""
    yield path
    if isinstance(value, dict):
        for name, each in value.items():
            is_data = path.endswith((".results", ".history", ".masters"))
            yield from members(each, f"{path}.{'*' if is_data else name}")
    elif isinstance(value, list):
        for each in value:
            yield from members(each, f"{path}[]")
    elif value is not None:
        yield f"{path}: {'number' if type(value) in {int, float} else type(value).__name__}"
        if path.rpartition(".")[2] in FIXED:
            yield f"{path} = {value}"


def of_answer(answer):
    """The facts of a reply."""
    kind = answer.headers.get("content-type", "").partition(";")[0]
    return {f"status {answer.status}", kind, *answer.headers, *members(answer.body)}


def of_command(node, line):
    """The facts of an administrator's command with ``--json``."""
    done = run_installed_palserver(node, *line.split(), "--json", "--state-dir", node.state_dir)
    return {f"exit code {done.returncode}", *members(json.loads(done.stdout))}


def of_metrics(node):
    """Each series with its type and labels, and the values of those that count seats."""
    for family in text_string_to_metric_families(node.request("GET", "/metrics").body):
        for name, labels, value, *_ in family.samples:
            is_count = name.startswith(("palserver_seats", "palserver_denials", "palserver_master"))
            yield f"{family.type} {name} {labels} {value if is_count else ''}"


def of_table(text):
    """The place of each column in CSV, and each cell that the uses determine."""
    head, *rows = csv.reader(text.splitlines())
    yield from (f"column {number}: {name}" for number, name in enumerate(head))
    for row in rows:
        yield from (f"{row[:3]} {n}: {row[n]}" for n, name in enumerate(head) if name in COUNTS)


def routes(server, facts):
    """Each route, and each usual refusal, after `fill`."""
    seat, borrowed, idle = new_checkout_id(), new_checkout_id(), new_checkout_id()
    return {
        "checkout": server.checkout(seat),
        "checkout again": server.checkout(seat),
        "renewal": server.request(
            "POST", "/v1/renewals", {"ids": [seat, facts["returned"], new_checkout_id()]}
        ),
        "full": server.checkout(),
        "queued": server.checkout(facts["queued"][1], user="fay", feature="G", queue=True),
        "unknown feature": server.checkout(feature="X"),
        "later version": server.checkout(version="2.0"),
        "return": server.checkin(seat),
        "returned": server.checkout(seat),
        "checkout to be idle": server.checkout(idle),
        "return when idle": server.request("POST", "/v1/returns", {"ids": [idle], "idle": [idle]}),
        "borrow": server.checkout(borrowed, for_s=3600),
        "return borrowed": server.request("DELETE", f"/v1/borrows/{borrowed}"),
        "not to be borrowed": server.checkout(feature="G", for_s=3600),
        "malformed": server.checkout(count=0),
        "foreign host": server.checkout(headers={"Host": "other.example"}),
        **{
            line: server.request(*line.split())
            for line in (
                *(f"GET /{path}" for path in ("v1/status", "v1/usage", "v1/usage?after=0")),
                *(f"GET /{path}" for path in ("healthz", "metrics", "v2/status", "nothing")),
                "HEAD /v1/status",
                "POST /v1/status",
            )
        },
    }


def observe_administration(server, pages):
    """The facts of these pages of the console, and of the commands that came with it."""
    set_password(server)
    visitor, seen = ConsoleClient(server), {}
    for when in ("before login", "after login"):
        for path in pages:
            answer = visitor.get(path, feature="F", user="usér", host="pc7")
            names = re.findall(r'<(?:input|select)[^>]* name="(\w+)"', str(answer.body))
            seen[f"{path} {when}"] = of_answer(answer) - {": str"} | {*names}
        assert visitor.log_in().status == 303
    seen["usage.csv"] = set(of_table(visitor.get("/console/usage.csv").body.lstrip("\ufeff")))
    for line in (
        "events",
        "events --denied --user eve",
        f"check --license {server.license_file.name}",
    ):
        seen[line] = of_command(server, line)
    new = server.directory / "new"
    assert run_installed_palserver(server, "init", new, "--name=lic1").returncode == 0
    seen["init"] = {path.name for path in new.iterdir()}
    seen["request"] = set(members(json.loads((new / "request.json").read_text())))
    seen["state folder"] = {path.name for path in server.state_dir.glob("*.db")}
    return seen


def pages_of(source):
    """The paths in the console of a version."""
    app = source.directory / "palserver/console/app.py"
    return sorted({*re.findall(r'"(/console[^"]*)"', app.read_text())}) if app.exists() else []


def observe_single(source, folder, pages):
    """Return the facts of each use of a single server."""
    with VersionedServer(folder, source, "--ttl=600") as server:
        if pages:  # 0.2.0 only warns of this line
            (folder / f"{server.vendor}.opt").write_text("TIMEOUTALL 900\n")
        facts = create_sample_records(server.start())
        seen = {use: of_answer(answer) for use, answer in routes(server, facts).items()}
        seen["metrics"] = set(of_metrics(server))
        # A place in the queue ends by itself, on a slow machine before one report and not another.
        for each in facts["queued"]:
            server.checkin(each)
        if pages:
            seen |= observe_administration(server, pages)
        for line in ("reread", "remove F bob", "remove F bob pc7 --force", "remove F x", "report"):
            seen[line] = of_command(server, line)
        seen["csv"] = set(of_table(run_admin_command(server, "report", "--csv", "-")))
        _title, _, tables = run_admin_command(server, "report").partition("\n")
        seen["text"] = set(re.findall(r"By \w+|[a-z]{4,}", tables))
        for _ in range(2):
            run_admin_command(server, "report", "--csv", "a.csv")
            run_admin_command(server, "report", "--html", "a.html")
        seen["files"] = {(folder / name).read_bytes()[:7] for name in ("a.csv", "a.html")}
        unit = run_installed_palserver(
            server, "service", "--user=u", "--license=/a.dat", "--ttl=9"
        ).stdout
        lines = [line.partition("=") for line in unit.splitlines()]
        seen["unit"] = {f"{name}: {word}" for name, _, words in lines for word in words.split()}
        server.stop()
        seen["reread when stopped"] = of_command(server, "reread")
    return seen


def of_keys(triad):
    """The form of each key that etcd has ever had, whether it has a lease, and its members."""
    for revision in range(1, read_etcd_keys(triad)[1] + 1):
        for key, (value, has_lease) in read_etcd_keys(triad, revision)[0].items():
            form = re.sub(r"[0-9a-f-]{12,}|\d{4}-\d\d-\d\d|\d+@.*", "*", key)
            yield f"{form} {'with' if has_lease else 'without'} a lease"
            if value.startswith((b"{", b"[")) and not key.startswith("answers/"):
                yield from (f"{form} {each}" for each in members(json.loads(value)))


def has_warning(triad):
    """Whether a server has shared a warning in etcd, which it does at intervals."""
    entries = read_etcd_keys(triad)[0]
    told = (entries[key][0] for key in entries if key.startswith("live/conditions/"))
    return any(json.loads(value)["warnings"] for value in told)


def observe_triad(source, successor, folder, expected):
    """Return the facts of each use of a triad. They must have those ``expected``.

    Another version must then continue its table.
    """
    with versioned_triad(folder, source) as triad:
        # With a short lease, a stall gives one version keys and warnings that the other lacks.
        triad.write_license("HEARTBEAT_INTERVAL=10", **FEATURES)
        master, standby = triad.start(), triad.nodes[2]
        assert triad.checkout(user="gus").status == 201
        seen = {line: of_command(standby, line) for line in ("remove F gus", "reread", "report")}
        seen["checkout at a standby"] = of_answer(standby.checkout())
        seen["metrics of a standby"] = set(of_metrics(standby))
        seen |= {
            path: of_answer(standby.request("GET", path)) for path in ("/v1/status", "/healthz")
        }
        facts = create_sample_records(triad)
        first, *others = sorted(triad.nodes, key=lambda node: node is master)
        first.stop()
        if source == CURRENT_SOURCE or source in map(release_source, SETTINGS_FILE_RELEASES):
            wait_until(lambda: has_warning(triad), "a server tells that another is down")
        for node in others:
            node.stop()
        seen["etcd"] = set(of_keys(triad))
        entries = read_etcd_keys(triad)[0]
        # A server of 4e4238f4 ends if one of these two has a member more.
        meta, mark = (json.loads(entries[key][0]) for key in ("table/meta", "table/mark"))
        seen["head"] = {f"table/meta has just {sorted(meta)}", f"table/mark has just {len(mark)}"}
        assert_none_is_gone(expected, seen)
        install_version(successor, *triad.nodes)
        triad.start()
        assert_sample_records_preserved(triad, facts)
    return seen


def with_one_unlicensed_row(facts):
    """Correct a report of 0.2.0, which kept rows for each name that the license lacks, as X."""
    for fact in facts:
        if not fact.startswith(("['user', 'X'", ".users[].feature = X")):
            yield fact.replace("'X'", f"'{UNLICENSED}'").replace("= X", f"= {UNLICENSED}")


def assert_none_is_gone(old, new):
    """Compare the facts of two versions."""
    gone = sorted(f"{use}: {fact}" for use in old for fact in old[use] - new[use])
    assert not gone, "\n".join(gone)


@pytest.fixture(scope="module")
def today(tmp_path_factory):
    """What today's single server gives, also at each page that a release has had."""
    pages = sorted(
        {page for commit in SERVER_RELEASES for page in pages_of(release_source(commit))}
    )
    return observe_single(CURRENT_SOURCE, tmp_path_factory.mktemp("today"), pages)


@pytest.mark.parametrize("commit", [each for each in SERVER_RELEASES if each in COMPARED_RELEASES])
def test_the_outputs_of_a_single_server_are_kept(commit, today, tmp_path):
    """Members, series and last columns may be added."""
    pages = pages_of(release_source(commit))
    assert ("/console/events" in pages) == (commit in DESKTOP_RELEASES)
    old = observe_single(release_source(commit), tmp_path / "old", pages)
    assert "gauge palserver_seats_queued {'feature': 'G'} 2.0" in old["metrics"]
    assert "column 5: peak" in old["csv"]
    if commit in SETTINGS_FILE_RELEASES:
        assert {".events[].kind = loan", ".events[].kind = idle"} <= old["events"]
        assert any(fact.startswith(".idle_s = 900") for fact in old["checkout"])
    for use in ("csv", "report"):
        old[use] = set(with_one_unlicensed_row(old[use]))
    if commit not in DESKTOP_RELEASES:
        # In the column `no_seat`, 0.2.0 left out the jobs that gave up their place in the queue.
        old["csv"] = {fact for fact in old["csv"] if not re.search(r"'G', '\w*'\] 9:", fact)}
    assert_none_is_gone(old, today)


@pytest.mark.parametrize("commit", [each for each in SERVER_RELEASES if each in COMPARED_RELEASES])
def test_the_outputs_and_keys_of_a_triad_are_kept(commit, tmp_path):
    """Keys may be added. Each version continues what the other has left, as in an upgrade."""
    old = observe_triad(release_source(commit), CURRENT_SOURCE, tmp_path / "old", {})
    assert {"live/asked/* with a lease", "live/released without a lease"} <= old["etcd"]
    observe_triad(CURRENT_SOURCE, release_source(commit), tmp_path / "new", old)
