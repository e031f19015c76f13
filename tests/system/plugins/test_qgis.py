"""The example plugin in a real QGIS. PALCLIENT_REWRITE=1 updates the guide's screenshot."""

import os
import shutil
import time

import pytest

from palclient.issuing import PublisherKey
from tests.support.processes.children import ROOT, wait_until
from tests.system.plugins.customer_site import SHORT_TTL_S

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

FEATURE = "SURVEY"


def run_qgis(site):
    return site.run_host("qgis", "--nologo", "--noversioncheck", "--code", driver="qgis_driver.py")


def measure(qgis):
    qgis.click("Measure map")
    wait_until(qgis.has_result, "the map is measured")


def open_dialog(qgis, text, item="Measure map"):
    qgis.click(item)
    wait_until(lambda: text in qgis.dialog_text(), f"the dialog says {text!r}")


def cancel_dialog(qgis):
    qgis.close_dialog()
    wait_until(lambda: not qgis.dialog_text(), "the dialog has closed")
    assert not qgis.has_result()


def test_seat_is_held_from_first_use_until_unload_or_exit(site):
    with run_qgis(site) as qgis:
        assert site.seats_in_use() == 0
        measure(qgis)
        qgis.reload()
        assert site.seats_in_use() == 0
        measure(qgis)
        open_dialog(qgis, site.server.host, item="License...")
        cancel_dialog(qgis)
        assert site.seats_in_use() == 1
    assert site.seats_in_use() == 0


def test_server_of_another_publisher_is_rejected(site):
    site.write_license(PublisherKey.generate())
    site.start_server()
    with run_qgis(site) as qgis:
        open_dialog(qgis, "publisher")
        cancel_dialog(qgis)


def test_user_can_cancel_or_queue_when_pool_is_full(site):
    with run_qgis(site) as qgis:
        qgis.open_map()
        with site.fill_pool(FEATURE):
            open_dialog(qgis, "in use")
            cancel_dialog(qgis)
            open_dialog(qgis, "in use")
            if os.environ.get("PALCLIENT_REWRITE"):
                time.sleep(3)  # The list of holders arrives after the first page.
                qgis.save_screenshot(str(site.home / "plugin.png"))
                shutil.copy(site.home / "plugin.png", ROOT / "docs/howto")
        wait_until(qgis.has_result, "the queued command runs")


def test_command_recovers_from_idle_timeout_removal_and_outage(site):
    site.start_server("--ttl", SHORT_TTL_S, options="TIMEOUTALL 10")
    with run_qgis(site) as qgis:
        measure(qgis)
        wait_until(lambda: not qgis.has_seat(), "the idle seat is released")
        measure(qgis)

        site.remove_seat(FEATURE)
        wait_until(lambda: not qgis.has_seat(), "the removal is noticed")
        measure(qgis)

        site.server.kill()
        wait_until(lambda: not qgis.has_seat(), "the lease expires")
        open_dialog(qgis, "check your network connection")
        cancel_dialog(qgis)
        site.start_server()
        measure(qgis)
        assert site.seats_in_use() == 1
