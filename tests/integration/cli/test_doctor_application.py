"""``palclient doctor`` with the version and the publisher keys of an application."""

import json

import pytest

from palclient import cli
from palclient.issuing import PublisherKey
from tests.support.fixtures.license_sources import start_one_seat_server
from tests.support.processes.servers import ServerProcess

pytestmark = [pytest.mark.real, pytest.mark.long(each_python=True)]

KEY = PublisherKey.generate()
OTHER_KEY = PublisherKey.generate().public


@pytest.fixture(scope="module")
def cam_server(tmp_path_factory):
    with start_one_seat_server(tmp_path_factory.mktemp("server"), KEY) as server:
        yield server


@pytest.fixture
def run_doctor(capsys, monkeypatch):
    """Return a function that gives the failures, by code, and the conclusion."""
    monkeypatch.setattr("palclient.diagnosis.checks.SLOW_RESPONSE_S", 30)

    def run_doctor(server, *flags):
        command = ["doctor", "--servers", server.servername, "--timeout", "30", "--json", *flags]
        exit_code = cli.main(command)
        result = json.loads(capsys.readouterr().out)
        failures = [check for check in result["checks"] if check["verdict"] == "failure"]
        assert exit_code == bool(failures)
        return {check["code"]: check["reason"] for check in failures}, result["conclusion"]

    return run_doctor


@pytest.mark.parametrize("flags", [[], ["--feature", "CAM"]])
def test_unlicensed_version_fails_seat_check(cam_server, run_doctor, flags):
    failures, _ = run_doctor(cam_server, "--version", "2.0", *flags)
    assert failures == {"PAL-D15": "version-not-covered"}


def test_other_publishers_key_fails_signature_check(cam_server, run_doctor):
    failures, conclusion = run_doctor(cam_server, "--publisher-key", OTHER_KEY)
    assert failures["PAL-D07"] == "not-signed"
    assert conclusion == "Fix this first: PAL-D07, signatures."


@pytest.mark.parametrize(
    "flags, unchecked",
    [
        ([], ["--version", "--publisher-key"]),
        (["--version", "1.0"], ["--publisher-key"]),
        (["--publisher-key", KEY.public, "--publisher-key", OTHER_KEY], ["--version"]),
        (["--version", "1.0", "--publisher-key", KEY.public], []),
    ],
)
def test_conclusion_names_what_was_not_checked(cam_server, run_doctor, flags, unchecked):
    failures, conclusion = run_doctor(cam_server, *flags)
    assert not failures
    assert [flag for flag in ("--version", "--publisher-key") if flag in conclusion] == unchecked


def test_version_without_feature_is_not_checked_against_another_product(tmp_path, run_doctor):
    with ServerProcess(tmp_path) as server:
        server.write_license(OLD="permanent 9", NEW="permanent 1")
        text = server.license_file.read_text()
        server.license_file.write_text(
            text.replace(f"NEW {server.vendor} 1.0", f"NEW {server.vendor} 5.0")
        )
        failures, conclusion = run_doctor(server.start(), "--version", "5")
    assert not failures
    assert "--feature" in conclusion


@pytest.mark.parametrize("flags", [["--version", ""], ["--publisher-key", "abc"]])
def test_invalid_value_is_usage_error(flags):
    assert cli.main(["doctor", "--servers", "27000@127.0.0.1", *flags]) == 2
