"""The console of a real triad whose three disks are slow."""

import re

import pytest

from tests.support.etcd.cluster import ETCD
from tests.support.etcd.managed_triad import ManagedEtcdTriad
from tests.support.etcd.triad import SLOW_MODE_TIMEOUT_S
from tests.support.processes.children import wait_until
from tests.support.processes.console import set_password
from tests.support.processes.servers import new_checkout_id
from tests.support.slow_disk import SlowDisk, slow_disk_skip_reason
from tests.system.browser.helpers import log_in, open_console, wait_for_text

pytestmark = [pytest.mark.real, pytest.mark.timeout(420)]

RECORD_NOTICES = """() => {
  window.notices = new Set();
  new MutationObserver(() => {
    document.querySelectorAll(".notice:not([hidden])").forEach(box => notices.add(box.innerText));
  }).observe(document.body, { childList: true, subtree: true, attributes: true });
}"""


@pytest.fixture
def disk():
    """The storage that all three servers share."""
    if reason := slow_disk_skip_reason():
        pytest.skip(reason)
    with SlowDisk() as disk:
        yield disk


@pytest.fixture
def triad(tmp_path, disk):
    """A running triad with its own etcd members."""
    if not ETCD:
        pytest.skip("needs etcd: make test-browser")
    with ManagedEtcdTriad(tmp_path) as triad:
        for node in triad.nodes:
            node.command[:0] = disk.command_prefix
        triad.start()
        yield triad


def list_notices(page):
    return " ".join(page.evaluate("[...notices]"))


def test_slow_disks_get_one_box_and_no_false_alarm(page, triad, disk):
    standby = triad.nodes[2]
    set_password(standby, fast_hash=True)
    open_console(page, standby, "/console/login")
    log_in(page)
    page.get_by_role("button", name="Log out").wait_for()
    page.evaluate(RECORD_NOTICES)
    disk.delay_s = 0.5

    def write_and_check():
        """An idle triad flushes nothing, and would not notice."""
        checkout_id = new_checkout_id()
        triad.checkout(checkout_id)
        triad.checkin(checkout_id)
        return all(node.is_in_slow_mode() for node in triad.nodes)

    wait_until(write_and_check, "slow mode starts", SLOW_MODE_TIMEOUT_S)

    servers = "{}, {} and {}".format(*(f"{node.port}@{node.host}" for node in triad.nodes))
    hosts = "{}, {} and {}".format(*(node.host for node in triad.nodes))
    box = page.locator(".notice:visible:only-of-type")
    text = re.compile(rf"{servers} are in slow mode.*The disks of {hosts} are", re.DOTALL)
    page.locator("#servers").locator(box).filter(has_text=text).wait_for()
    assert "Start that server" not in list_notices(page)
    assert "This server" not in list_notices(page)

    page.get_by_role("link", name="Events").click()
    wait_for_text(page, "has become master")
    page.wait_for_load_state()
    page.evaluate(RECORD_NOTICES)
    page.evaluate("update()")
    assert "not responding" not in list_notices(page)
