"""Code that searches a message must still find its text after the message has been reworded."""

import re
from pathlib import Path

import pytest

import palclient
from palclient import models
from palclient.cli import main
from palclient.cli.lmstat import format_report
from palclient.core import error_messages
from palclient.translation import user_messages
from palserver.cli import report
from palserver.history import page
from palserver.model import matched_text
from palserver.model.long_poll import MasterRedirectInfo
from palserver.model.problems import PROBLEMS
from palserver.model.roles import Role
from palserver.node.master import READ_ONLY
from tests.support.ports import closed_port

ROOT = Path(__file__).resolve().parents[2]


def test_text_matched_by_other_releases_is_unchanged():
    """Do not update these values: released clients, servers, logs and pickles contain them."""
    assert {name: text for name, text in vars(matched_text).items() if name.isupper()} == {
        "CANNOT_STORE": "cannot store seats",
        "NO_PEERS": "This node can talk to neither of the others",
        "NO_QUORUM_TITLE": "This node has no quorum",
        "NO_MASTER": "No master",
        "NO_MASTER_TITLE": "The triad has no master",
        "LOG_PEER_CONNECTED": "Connected to",
        "LOG_MASTER": "CONNECTED, master is",
        "LOG_LISTENING": "listens on",
        "UNKNOWN_COMMAND": "does not know",
    }
    assert error_messages.CANNOT_STORE == "cannot store seats"
    assert (*error_messages.NO_PEERS, *error_messages.NO_MASTER_YET) == (
        "This node can talk to neither of the others",
        "This node has no quorum",
        "no-quorum",
        "No master ",
        "The triad has no master",
        "electing",
    )
    assert user_messages.UNKNOWN_ISSUER_DETAIL == "its certificate has an unknown issuer"
    assert models.IDLE_REASON == "it was idle"


@pytest.mark.parametrize(
    "package, names",
    [
        ("palclient", "PROXY_LOGIN_DETAIL LOCAL_NETWORK_DETAIL UNRESOLVED_DETAIL DAEMON_PREFIX"),
        ("palclient", "NO_RESPONSE_DETAIL UNKNOWN_ISSUER_DETAIL SHORT_TIMEOUT_DETAIL"),
        ("palserver", "LOG_PEER_CONNECTED LOG_MASTER LOG_LISTENING"),
        ("palserver", "UNKNOWN_COMMAND _STILL_INSTALLED"),
    ],
)
def test_a_shared_text_is_used_by_its_writer_and_its_reader(package, names):
    """This fails if a rewritten message no longer contains the constant."""
    code = "\n".join(path.read_text("utf-8") for path in (ROOT / package).rglob("*.py"))
    code = re.sub(r"from \S+ import (\([^)]*\)|.*)", "", code)
    assert not [name for name in names.split() if len(re.findall(rf"\b{name}\b(?! = )", code)) < 2]


def test_html_report_has_title_that_allows_overwriting_it(tmp_path):
    """Do not update the title: every release recognizes an earlier report by it."""
    title = "<title>Use of seats</title>"
    assert title in page._HEAD
    path = tmp_path / "seats.html"
    path.write_text(page._HEAD, "utf-8")
    report._check_safe_to_overwrite(path)

    path.write_text(page._HEAD.replace(title, "<title>Other</title>"), "utf-8")
    with pytest.raises(palclient.ConfigError, match="not an earlier report"):
        report._check_safe_to_overwrite(path)


def test_client_recognizes_wording_of_server_unavailable_errors():
    assert error_messages.CANNOT_STORE in READ_ONLY.body["detail"]

    # The client must classify the standard "no master" messages as having no specific cause.
    texts = [PROBLEMS[name].title for name in ("no-quorum", "electing")]
    for quorum, master in ((False, None), (True, None), (True, Role.PRIMARY)):
        hint = MasterRedirectInfo(quorum=quorum, master=master, master_term=1, retry_s=1)
        texts.append(hint.no_master_response().body["detail"])
    assert not [text for text in texts if error_messages.has_specific_cause(text)]


def test_lmstat_report_does_not_mistake_os_error_for_lmstat_message():
    """The OS error starts with "Cannot", as lmstat's messages do, but must still become -15."""
    node = models.NodeStatus(
        endpoint=models.Endpoint(host="lic1", port=27000),
        state="unreachable",
        outcome="unreachable",
        detail="Cannot assign requested address (errno 99)",
    )
    lines = format_report(models.TriadStatus(nodes=(node,), master=None), (), at=None)
    assert any("lic1: Cannot connect to license server system. (-15," in line for line in lines)


def test_error_for_missing_trial_file_calls_it_trial_file(local_license, tmp_path):
    path = tmp_path / "a.lic"
    options = {"trial_file": path, "publisher_keys": [local_license.key.public]}
    with pytest.raises(palclient.PalError) as raised:
        palclient.checkout("F", ini_names=["none.ini"], **options)
    assert f"trial file {path}" in raised.value.local_license.message


@pytest.mark.parametrize(
    "arguments, flag",
    [
        ("config --servers @@", "--servers"),
        ("config --app a\0b", "--app"),
        ("exec F --count 0 --servers {} -- x", "--count"),
        ("exec F --ttl -1 --servers {} -- x", "--ttl"),
        ("borrow F --for 999999w --servers {}", "--for"),
        ("redirect a.ini --to 1@new --from-host=", "--from-host"),
        ("triad --heartbeat 5 --ttl 1", "--heartbeat"),
    ],
)
def test_cli_error_names_flag_instead_of_python_argument(arguments, flag, capsys):
    with closed_port() as port:
        assert main(arguments.format(f"{port}@127.0.0.1").split()) == 2
    assert flag in capsys.readouterr().err
