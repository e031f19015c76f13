"""A plugin's host can have an httpcore that is too old, or an httpx that is too new."""

import importlib.util
import sys
from types import SimpleNamespace

import pytest

from palclient import ConfigError
from palclient.transport import library


def import_library(monkeypatch, **modules):
    """Import a separate copy of `library`, while these modules stand in for httpcore 0.x."""
    httpcore = SimpleNamespace(__version__="0.13.7", __file__="/host/httpcore/__init__.py")
    monkeypatch.setitem(sys.modules, "httpcore", httpcore)
    for name, module in modules.items():
        monkeypatch.setitem(sys.modules, f"httpcore.backends.{name}", module)
    copy = importlib.util.module_from_spec(library.__spec__)
    library.__spec__.loader.exec_module(copy)
    return copy


def test_network_classes_are_found_in_backends_package(monkeypatch):
    base = SimpleNamespace(NetworkStream=object())
    sync = SimpleNamespace(SyncBackend=object())
    copy = import_library(monkeypatch, base=base, sync=sync)
    assert copy.NetworkStream is base.NetworkStream
    assert copy.SyncBackend is sync.SyncBackend


def test_httpcore_without_network_classes_is_named_in_error(monkeypatch):
    with pytest.raises(ConfigError, match=r"httpcore 0\.13\.7 .*/host/httpcore"):
        import_library(monkeypatch)


def test_httpx_1_is_named_in_error(monkeypatch):
    httpx = SimpleNamespace(__version__="1.0.1", __file__="/host/httpx/__init__.py")
    monkeypatch.setitem(sys.modules, "httpx", httpx)
    with pytest.raises(ConfigError, match=r"httpx 1\.0\.1 .*/host/httpx"):
        library.__spec__.loader.exec_module(importlib.util.module_from_spec(library.__spec__))
