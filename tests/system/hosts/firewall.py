"""A stateful firewall between machines, made of nftables and the kernel's connection tracking."""

from __future__ import annotations

import subprocess

COMMAND_TIMEOUT_S = 60.0
MAX_PACKET_BYTES = 1200

FAULTS = {
    "drop_all": "drop",
    "drop_some": "numgen random mod 100 < 15 drop",
    "drop_large": f"ip length > {MAX_PACKET_BYTES} drop",
    "reject_icmp": "reject with icmp type admin-prohibited",
    "reject_reset": "meta l4proto tcp reject with tcp reset",
}
"""The nft(8) statement that each fault applies to packets from one address to another."""

SETS = "\n".join(f"set {name} {{ type ipv4_addr . ipv4_addr; }}" for name in FAULTS)
VERDICTS = "\n".join(
    f"ip saddr . ip daddr @{name} {statement}" for name, statement in FAULTS.items()
)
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
    """The firewall of the router, which has its own network namespace.

    By default, it allows new connections between any machines, and packets of tracked connections.
    """

    def __init__(self, namespace: str) -> None:
        self.namespace = namespace

    def run(self, *command: str, text: str | None = None) -> None:
        """Run a command on the router, with ``text`` as its input."""
        result = subprocess.run(
            ["ip", "netns", "exec", self.namespace, *command],
            input=text,
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
        assert result.returncode == 0, f"{' '.join(command)}: {result.stderr}"

    def set_up(self) -> None:
        """Load the nftables rules, and enable strict connection tracking."""
        self.run("nft", "-f", "-", text=RULES)
        # Otherwise the next packet of a flushed connection would make it tracked again.
        self.run("sysctl", "-qw", "net.netfilter.nf_conntrack_tcp_loose=0")

    def add_fault(self, fault: str, *address_pairs: tuple[str, str]) -> None:
        """Apply one of ``FAULTS`` to the packets of each (source, destination) address pair."""
        elements = ", ".join(" . ".join(pair) for pair in address_pairs)
        self.run("nft", "add", "element", "ip", "firewall", fault, f"{{ {elements} }}")

    def heal(self) -> None:
        """Remove all injected faults."""
        self.run(
            "nft", "-f", "-", text="".join(f"flush set ip firewall {name}\n" for name in FAULTS)
        )

    def flush_connections(self) -> None:
        """Flush the connection table, so that packets of open connections are silently dropped."""
        self.run("conntrack", "--flush")
