"""A redacted support bundle does not quote an unrelated service on the license port."""

import zipfile

import pytest

from palclient import doctor
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.stubs.faulty_servers import StubServer, sends_ssh_banner

pytestmark = [pytest.mark.real, pytest.mark.usefixtures("settings_environ")]


@pytest.mark.parametrize("redact", [False, True])
def test_only_unredacted_bundle_quotes_banner(tmp_path, redact):
    with StubServer(sends_ssh_banner) as server:
        diagnosis = doctor(servers=f"{server.port}@127.0.0.1", timeout=WAIT_TIMEOUT_S)
    assert diagnosis.first_failure.reason == "other-service"

    diagnosis.save(tmp_path / "bundle.zip", redact=redact)
    with zipfile.ZipFile(tmp_path / "bundle.zip") as bundle:
        has_banner = any(b"OpenSSH" in bundle.read(name) for name in bundle.namelist())
    assert has_banner != redact
