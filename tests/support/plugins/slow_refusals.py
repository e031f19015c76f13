"""A plugin for ``make test-refusals``: a closed port refuses after 2 s, as it does on Windows.

Wine hides that delay. The tests run in a network namespace of their own, so this needs root.
"""

import ctypes
import os
import subprocess

import pytest

import palclient.platforms

# As on Windows, but only in this process, and only if no module has imported the value yet.
palclient.platforms.CONNECTION_REFUSED_DELAY_S = 2.5

CLONE_NEWNET = 0x4000_0000
WINDOWS_SKIP_REASONS = ("POSIX only", "Linux only")

# A reset with sequence number 0 refuses a SYN. Linux 6.5 and later resend a SYN every second, so
# the third is the first to be refused. Earlier versions send that one after 3 s.
NFTABLES_RULES = """
table inet slow_refusals {
    set seen { typeof tcp sport . tcp dport; flags dynamic; timeout 4s; }
    set waiting { typeof tcp sport . tcp dport; flags dynamic; timeout 1500ms; }
    chain refusal {
        tcp sport . tcp dport @waiting drop
        tcp sport . tcp dport @seen accept
        add @seen { tcp sport . tcp dport } add @waiting { tcp sport . tcp dport } drop
    }
    chain sent {
        type filter hook output priority 0
        tcp flags & rst == rst tcp sequence 0 jump refusal
    }
}
"""


def pytest_configure():
    """Enter a new network namespace whose firewall delays "connection refused" as Windows does."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
        reason = os.strerror(ctypes.get_errno())
        raise pytest.UsageError(f"Cannot make a network namespace: {reason}. Run this as root.")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["nft", "-f", "-"], input=NFTABLES_RULES, text=True, check=True)


def pytest_runtest_setup(item):
    """Skip the tests that never run on Windows, since this plugin imitates Windows."""
    for mark in item.iter_markers("skipif"):
        if (reason := mark.kwargs.get("reason", "")).startswith(WINDOWS_SKIP_REASONS):
            pytest.skip(reason)
