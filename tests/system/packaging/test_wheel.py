"""Install the wheel into a separate environment and use it from another folder.

The environments start empty. What the metadata of the wheel requires is copied from the environment
of the tests, distribution by distribution. So the tests need no network, take seconds, and find a
dependency that is not declared.
"""
# ruff: noqa: F811 - fixtures

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.fixtures.wheel_install import (
    WheelVirtualenv,
    install_wheel,
    wheel,  # noqa: F401 - a fixture
)

pytestmark = [pytest.mark.long, pytest.mark.real]


@pytest.fixture(scope="module")
def plain(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> WheelVirtualenv:
    """Without any extra."""
    return install_wheel(wheel, frozenset({""}), tmp_path_factory.mktemp("plain"))


def test_both_packages_are_installed_with_their_types(plain: WheelVirtualenv) -> None:
    """Type checkers read both packages (PEP 561)."""
    found = plain.run_python("""
        from importlib.util import find_spec
        for name in ("palclient", "fakeserver"):
            print(*find_spec(name).submodule_search_locations)
    """).split()
    assert found == [
        str(plain.site_packages / "palclient"),
        str(plain.site_packages / "fakeserver"),
    ]
    assert all(
        (plain.site_packages / name / "py.typed").is_file() for name in ("palclient", "fakeserver")
    )


def test_the_wheel_contains_nothing_else(plain: WheelVirtualenv) -> None:
    """No tests and no tools."""
    (record,) = plain.site_packages.glob("palclient-*.dist-info/RECORD")
    tops = {
        line.partition(",")[0].partition("/")[0]
        for line in record.read_text(encoding="utf-8").splitlines()
        if not line.startswith("..")
    }
    ours = {"palclient", "palserver", "fakeserver", "pytest_palclient.py"}
    assert tops - {"__pycache__"} == {*ours, record.parent.name}


def test_every_module_of_the_client_imports_without_an_extra(plain: WheelVirtualenv) -> None:
    """Only ``palclient.qt``, the pytest plugin and the integrations need more."""
    names = plain.run_python("""
        import importlib, palclient, pkgutil, sys
        foreign = ".platforms.posix" if sys.platform == "win32" else ".platforms.windows."
        for module in pkgutil.walk_packages(palclient.__path__, "palclient."):
            # Only palserver imports the second, and its extra has pywin32.
            if foreign in module.name or module.name.endswith(".windows.services"):
                continue
            try:
                importlib.import_module(module.name)
            except palclient.ConfigError as error:
                assert "needs Qt" in str(error), error
            except ModuleNotFoundError as error:
                if (module.name, error.name) == ("palclient.pytest_plugin", "pytest"):
                    continue
                assert module.name.startswith("palclient.integrations."), module.name
                assert error.name in {"dask", "distributed", "ray"}, error
            print(module.name)
    """).split()
    assert {"palclient.client.client", "palclient.cli.demo"} <= set(names)


def test_the_console_script_prints_its_help(plain: WheelVirtualenv) -> None:
    """Without any extra."""
    assert "demo" in plain.run(plain.scripts_dir / "palclient", "--help")


def test_an_installed_client_and_triad_work_together(plain: WheelVirtualenv) -> None:
    """With the triad's processes."""
    said = plain.run_python("""
        from fakeserver import FakeTriad
        from palclient import checkout

        with FakeTriad(features={"RISK_IND80": 5}) as triad:
            triad.wait_for_master(timeout=10)
            with checkout("RISK_IND80", servers=triad.servername) as lease:
                print(lease.state.name)
    """)
    assert said.split() == ["HELD"]
