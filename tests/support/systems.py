"""Platform detection and workarounds, and marks that skip tests on unsupported platforms."""

import asyncio
import ctypes
import selectors
import sys

import pytest

IS_WINDOWS = sys.platform == "win32"
IS_WINE = IS_WINDOWS and hasattr(ctypes.WinDLL("ntdll"), "wine_get_version")

windows_only = pytest.mark.skipif(not IS_WINDOWS, reason="needs Windows: make test-windows")

needs_elevation = pytest.mark.skipif(
    IS_WINDOWS and not ctypes.WinDLL("shell32").IsUserAnAdmin(),
    reason="needs elevation: use Run as administrator",
)


def needs_posix(feature):
    """Skip a test on Windows, which lacks this feature."""
    return pytest.mark.skipif(IS_WINDOWS, reason=f"POSIX only: {feature}")


def needs_linux(feature):
    """Skip a test on other systems, which lack this feature."""
    return pytest.mark.skipif(sys.platform != "linux", reason=f"Linux only: {feature}")


def skip_on_wine(limitation):
    """Return a mark that skips a test under Wine, but not on real Windows."""
    return pytest.mark.skipif(IS_WINE, reason=f"gap of Wine: {limitation}")


def skip_without_tcp_resets():
    """Skip the test under Wine, where a TCP reset looks like an orderly close."""
    if IS_WINE:
        pytest.skip("gap of Wine: it sends a FIN before each reset")


def limit_event_loop_sleep_on_wine():
    """Make each asyncio loop look for ready callbacks at least four times a second.

    Under Wine 8, the loop occasionally misses a thread's wake-up, even with a bare
    `asyncio.to_thread`. A real server's next tick recovers, but a test without timers would hang.
    """
    if IS_WINE:

        class PollingSelector(selectors.SelectSelector):
            select = _limit_timeout(selectors.SelectSelector.select)

        initialize = asyncio.SelectorEventLoop.__init__

        def initialize_with_polling(loop, selector=None):
            initialize(loop, selector or PollingSelector())

        asyncio.SelectorEventLoop.__init__ = initialize_with_polling
        asyncio.IocpProactor.select = _limit_timeout(asyncio.IocpProactor.select)


def _limit_timeout(select):
    def select_briefly(selector, timeout=None):
        return select(selector, 0.25 if timeout is None else min(timeout, 0.25))

    return select_briefly


def is_private(path):
    """Whether nobody has access to ``path`` but this user, administrators and the system."""
    if not IS_WINDOWS:
        return path.stat().st_mode & 0o077 == 0
    import win32security as security

    token = security.OpenProcessToken(-1, security.TOKEN_QUERY)
    user = security.ConvertSidToStringSid(
        security.GetTokenInformation(token, security.TokenUser)[0]
    )
    descriptor = security.GetFileSecurity(str(path), security.DACL_SECURITY_INFORMATION)
    entries = descriptor.GetSecurityDescriptorDacl()
    allowed_sids = {
        security.ConvertSidToStringSid(entries.GetAce(i)[2]) for i in range(entries.GetAceCount())
    }
    # The well-known SIDs of LocalSystem and Administrators.
    return allowed_sids <= {user, "S-1-5-18", "S-1-5-32-544"}
