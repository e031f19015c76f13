"""The licensing logic of the example plugins and of docs/howto/plugin.md, without their hosts.

tests/system/plugins runs the examples in Calc and QGIS.
"""

import importlib.util
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import MagicMock, Mock

import pytest

import palclient
from palclient import Lease, NoServerReachable, PalError
from tools.markdown import ROOT, blocks


def load_example(path):
    spec = importlib.util.spec_from_file_location("example", ROOT / "examples" / path)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def run_guide_block(text):
    """Run the guide's code block that contains ``text``, and return its variables."""
    [block] = [block for block in blocks(ROOT / "docs/howto/plugin.md") if text in block.text]
    namespace = {"__file__": "add_on/__init__.py", "__name__": "add_on", "__package__": "add_on"}
    exec(block.text, namespace)  # noqa: S102 - the text is our own page
    return namespace


@pytest.fixture(autouse=True)
def _restore_import_path(monkeypatch):
    monkeypatch.setattr(sys, "path", sys.path.copy())


@pytest.fixture
def lease():
    lease = MagicMock(spec=Lease, valid=True)
    lease.refresh.side_effect = lambda **_: lease.configure_mock(valid=True)
    return lease


@pytest.fixture
def checkout(monkeypatch, lease):
    """Stands in for ``checkout``, ``seat`` and ``acquire``."""
    checkout = Mock(return_value=lease)
    monkeypatch.setattr(palclient, "checkout", checkout)
    monkeypatch.setattr(palclient, "seat", checkout)
    monkeypatch.setitem(sys.modules, "palclient.qt", Mock(acquire=checkout))
    return checkout


@pytest.fixture
def clock():
    return Mock(return_value=100.0)


@pytest.fixture
def guide(monkeypatch, checkout, clock):
    """The guide's cell functions, which use the Calc add-in's license module."""
    module = load_example("calc_addin/pythonpath/acme_license.py")
    module.monotonic = clock
    for name in "acme_license", "add_on.acme_license":
        monkeypatch.setitem(sys.modules, name, module)
    namespace = run_guide_block("def risk")
    checkout.assert_not_called()
    return namespace


@pytest.fixture
def bridge(clock):
    module = load_example("excel_bridge.py")
    module.monotonic = clock
    return vars(module)


@pytest.fixture
def plugin(monkeypatch, checkout):
    """The QGIS plugin, after QGIS has loaded it."""
    monkeypatch.setitem(sys.modules, "qgis.PyQt.QtWidgets", Mock())
    plugin = load_example("qgis_plugin/__init__.py").classFactory(Mock())
    plugin.initGui()
    checkout.assert_not_called()
    return plugin


@pytest.mark.parametrize("example", ["guide", "bridge"])
def test_cells_wait_for_dead_servers_once_in_15_seconds(request, example, checkout, clock):
    risk = request.getfixturevalue(example)["risk"]

    def time_out(*_, **__):
        time.sleep(0.02)  # Lets the other threads arrive.
        clock.return_value = 105.0
        raise NoServerReachable("No server responded.")

    def traceback_length(value):
        with pytest.raises(NoServerReachable, match="No server responded") as raised:
            risk(value)
        return len(traceback.extract_tb(raised.tb))

    checkout.side_effect = time_out
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(traceback_length, range(12)))
    # The bridge's first eight cells all call seat(), where they wait together.
    assert checkout.call_count <= (8 if example == "bridge" else 1)
    checkout.reset_mock()
    clock.return_value += 14
    assert traceback_length(1) == traceback_length(2)
    checkout.assert_not_called()

    checkout.side_effect = None
    clock.return_value += 1
    assert risk(100) == 5


def test_bridge_remembers_neither_denials_nor_outages_of_other_servers(bridge, checkout, lease):
    checkout.side_effect = [NoServerReachable("Down."), PalError("Denied."), lease]
    with pytest.raises(NoServerReachable):
        bridge["risk"](100, "27000@old")
    with pytest.raises(PalError, match="Denied"):
        bridge["risk"](100, "27000@new")
    assert bridge["risk"](100, "27000@new") == 5
    lease.__exit__.assert_called_once()


def test_cells_share_one_lease_until_release(guide, checkout, lease):
    assert guide["risk"](100) == 5
    assert guide["status"]() == "Licensed"
    assert checkout.call_count == 1
    assert lease.touch.call_count == 2

    guide["LICENSE"].release()
    lease.checkin.assert_called_once()
    assert guide["risk"](100) == 5
    assert checkout.call_count == 2


def test_cell_refreshes_lost_lease(guide, checkout, lease):
    guide["risk"](100)
    lease.valid = False
    assert guide["risk"](100) == 5
    lease.refresh.assert_called_once_with(wait=3)
    assert checkout.call_count == 1


def test_failed_refresh_is_remembered_until_lease_recovers(guide, lease, caplog):
    guide["risk"](100)
    error = NoServerReachable("Down.")
    lease.valid = False
    lease.refresh.side_effect = error
    with pytest.raises(NoServerReachable):
        guide["risk"](100)
    assert guide["status"]() == error.user_message
    assert lease.refresh.call_count == 1
    assert caplog.text.count("Down.") == 1

    lease.valid = True
    assert guide["risk"](100) == 5


@pytest.mark.usefixtures("guide")
def test_blender_operator_reports_failure_and_checks_in(monkeypatch, checkout, lease, clock):
    monkeypatch.setitem(sys.modules, "bpy", Mock(types=Mock(Operator=object)))
    add_on = run_guide_block("import bpy")
    operator = Mock()
    error = NoServerReachable("Down.")
    checkout.side_effect = [error, lease]
    assert add_on["AddCube"].execute(operator, None) == {"CANCELLED"}
    operator.report.assert_called_once_with({"ERROR"}, error.user_message)

    clock.return_value += 15
    assert add_on["AddCube"].execute(operator, None) == {"FINISHED"}
    add_on["unregister"]()
    lease.checkin.assert_called_once()


def test_qgis_plugin_asks_again_after_cancel_and_keeps_lease_until_unload(plugin, checkout, lease):
    checkout.side_effect = [None, lease]
    plugin.measure_map()
    plugin.iface.messageBar.assert_not_called()
    assert plugin.ensure_license()
    assert plugin.ensure_license()
    assert lease.touch.call_count == 2
    plugin.unload()
    lease.checkin.assert_called_once()


def test_qgis_plugin_ignores_click_while_acquiring(plugin, checkout, lease):
    def click_again(*_, **__):
        assert not plugin.ensure_license()
        return lease

    checkout.side_effect = click_again
    assert plugin.ensure_license()
    assert checkout.call_count == 1


def test_qgis_plugin_shows_license_window_only_if_refresh_fails(plugin, lease):
    show_license = sys.modules["palclient.qt"].show_license
    assert plugin.ensure_license()
    lease.valid = False
    assert plugin.ensure_license()
    show_license.assert_not_called()

    lease.valid = False
    lease.refresh.side_effect = NoServerReachable("Down.")
    assert not plugin.ensure_license()
    show_license.assert_called_once()


def test_qgis_plugin_checks_in_if_unloaded_while_acquiring(plugin, checkout, lease):
    checkout.side_effect = lambda *_, **__: plugin.unload() or lease
    assert not plugin.ensure_license()
    lease.checkin.assert_called_once()
