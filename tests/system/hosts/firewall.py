"""A stateful firewall between machines, made of nftables and the kernel's connection tracking."""

from __future__ import annotations

import subprocess

COMMAND_LIMIT_S = 60.0
NARROW_BYTES = 1200

FAULTS = {
    "silent": "drop",
    "lossy": "numgen random mod 100 < 15 drop",
    "narrow": f"ip length > {NARROW_BYTES} drop",
    "refused": "reject with icmp type admin-prohibited",
    "cut": "meta l4proto tcp reject with tcp reset",
}
"""What can happen to packets from one address to another, as statements of nft(8).

``silent``: they are dropped; ``lossy``: 15 % of them; ``narrow``: those that the path is too narrow
for, without a word to the sender; ``refused`` and ``cut``: the sender is told.
"""

SETS = "\n".join(f"set {name} {{ type ipv4_addr . ipv4_addr; }}" for name in FAULTS)
VERDICTS = "\n".join(f"ip saddr . ip daddr @{name} {what}" for name, what in FAULTS.items())
RULES = f"""
table ip firewall {{
{SETS}
chain forward {{
type filter hook forward priority filter; policy drop;
{VERDICTS}
ct state established,related accept
ct state new tcp flags & (fin | syn | rst | ack) == syn accept
ct state new meta l4proto icmp accept
}}
}}
"""


class Firewall:
    """The firewall of the router in the network namespace ``space``.

    It lets each machine connect to each other one, and packets of known connections pass.
    """

    def __init__(self, space: str) -> None:
        self.space = space

    def run(self, *command: str, text: str | None = None) -> None:
        """Run a command on the router, with ``text`` as its input."""
        done = subprocess.run(
            ["ip", "netns", "exec", self.space, *command],
            input=text,
            capture_output=True,
            text=True,
            timeout=COMMAND_LIMIT_S,
            check=False,
        )
        assert done.returncode == 0, f"{' '.join(command)}: {done.stderr}"

    def set_up(self) -> None:
        """Start to filter."""
        self.run("nft", "-f", "-", text=RULES)
        # A packet from the middle of a connection that was forgotten does not make it known again.
        self.run("sysctl", "-qw", "net.netfilter.nf_conntrack_tcp_loose=0")

    def add(self, fault: str, *ways: tuple[str, str]) -> None:
        """Play one of ``FAULTS`` on the ways from one address to another."""
        pairs = ", ".join(" . ".join(way) for way in ways)
        self.run("nft", "add", "element", "ip", "firewall", fault, f"{{ {pairs} }}")

    def heal(self) -> None:
        """End all faults."""
        self.run(
            "nft", "-f", "-", text="".join(f"flush set ip firewall {name}\n" for name in FAULTS)
        )

    def forget(self) -> None:
        """Forget all connections: their packets are dropped from now on, without a word."""
        self.run("conntrack", "--flush")
