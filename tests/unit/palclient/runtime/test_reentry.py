"""The function names that ``reentry`` looks for on the stack."""

from palclient import AsyncLease, Client, Lease
from palclient.runtime import reentry
from palclient.runtime.event_dispatch import call_listener


def test_names_matched_on_stack_agree_with_actual_functions():
    """``reentry`` recognizes stack frames by name, so a rename would silently break its check."""
    guarded_methods = [Lease.checkin, AsyncLease.checkin, Client.close]
    exit_methods = [Lease.__exit__, AsyncLease.__aexit__, Client.__exit__]
    entry_point_names = {method.__code__.co_name for method in guarded_methods + exit_methods}
    safe_names = {function.__code__.co_qualname for function in (call_listener, Lease.wait_lost)}

    assert entry_point_names == reentry._ENTRY_POINTS, "Update _ENTRY_POINTS in reentry.py."
    assert safe_names == reentry._SAFE, "Update _SAFE in reentry.py."
    for method in guarded_methods:
        assert "is_reentrant" in method.__code__.co_names, (
            f"Call is_reentrant() directly in {method.__qualname__}. In a helper, it returns False."
        )
