"""Inspecting the main thread's stack."""

import inspect

from palclient.platforms.main_thread import get_main_frame


def test_main_thread_gets_frame_that_is_still_running():
    """Under Nuitka, the frame of a function that has returned does not lead to its callers."""
    assert get_main_frame() is inspect.currentframe()
