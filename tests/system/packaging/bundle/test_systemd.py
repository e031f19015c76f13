"""The guide's three commands under a real systemd, and a reboot: ``make test-systemd``.

The guest is a Debian without Python, which qemu emulates. Its only network is one forwarded port.
"""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from palclient import checkout
from tests.support.ports import free_ports
from tests.support.processes.children import wait_until
from tests.support.processes.guides import EVALUATION_BLOCK_COUNT, issue_requested_license
from tests.support.processes.servers import HOST, ProtocolClient
from tools.markdown import ROOT, blocks

GUEST = Path(os.environ.get("GUEST", ""))
LIMIT_S = 1800

pytestmark = [
    pytest.mark.slow,
    pytest.mark.real,
    pytest.mark.timeout(2 * LIMIT_S),
    pytest.mark.skipif("GUEST" not in os.environ, reason="needs a guest: make test-systemd"),
]

FILES = {
    "etc/hostname": "lic1\n",
    "etc/hosts": "127.0.0.1 localhost\n127.0.1.1 lic1\n",  # as Debian's installer writes it
    "etc/systemd/network/wired.network": "[Match]\nType=ether\n[Network]\nDHCP=ipv4\n",
    "etc/systemd/system/shell.service": """
[Service]
ExecStart=/bin/sh -c 'stty raw -echo; echo END 0; cat | sh 2>&1 | cat'
User=root
WorkingDirectory=/root
StandardInput=tty
TTYPath=/dev/ttyS1
""",
}


class Guest:
    """A root shell on the second serial line. The first is the console, in ``console.log``."""

    def __init__(self, image, port):
        (kernel,), (initrd,) = GUEST.glob("root/boot/vmlinuz-*"), GUEST.glob("root/boot/initrd.*")
        wants = "systemd.wants=shell.service systemd.wants=systemd-networkd.service"
        command = ["qemu-system-x86_64", "-nodefaults", "-display", "none", "-m", "1024"]
        # Its time counts instructions, so that a busy host causes no timeouts in it.
        command += ["-accel", "tcg", "-icount", "shift=2", "-kernel", kernel, "-initrd", initrd]
        command += ["-append", f"root=/dev/vda rw console=ttyS0 {wants}"]
        command += ["-drive", f"file={image},format=raw,if=virtio", "-device", "virtio-rng-pci"]
        command += ["-nic", f"user,model=virtio,restrict=on,hostfwd=tcp:{HOST}:{port}-:27000"]
        command += ["-serial", f"file:{GUEST}/console.log", "-serial", "stdio"]
        self.qemu = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, errors="replace"
        )

    def read(self):
        """Return the output up to the end of a command, which must succeed, or of a boot."""
        said = ""
        for line in self.qemu.stdout:
            print(line, end="", flush=True)  # noqa: T201
            if end := re.search(r"END (\d+)$", line):
                assert end[1] == "0", said
                return said
            said += line
        raise AssertionError(f"qemu has ended: {said}")

    def send(self, line):
        """Type a line."""
        print(line, file=self.qemu.stdin, flush=True)

    def run(self, command):
        """Return the output of a command."""
        self.send(f"{{ {command}\n}} </dev/null; echo END $?")
        return self.read()


@pytest.fixture
def guest(archive, tmp_path):
    """Booted, with the zip in root's folder. ``wire`` leads to its port 27000."""
    for name, text in FILES.items():
        (GUEST / "root" / name).write_text(text)
    shutil.copy(archive, GUEST / "root" / "root" / "palserver-0-linux.zip")
    image, (port,) = tmp_path / "disk", free_ports(1)
    subprocess.run(["mke2fs", "-q", "-t", "ext4", "-d", GUEST / "root", image, "2G"], check=True)
    made = Guest(image, port)
    made.wire = ProtocolClient(port)
    with made.qemu:
        try:
            made.read()
            yield made
        finally:
            made.qemu.kill()
    image.unlink()


def wait_until_served(guest):
    """Wait for the unit, and return its properties."""
    wait_until(
        lambda: "=running" in guest.run("sleep 2; systemctl show -p SubState palserver"),
        "the unit runs",
        LIMIT_S,
    )
    return guest.run("systemctl show -p User -p NRestarts palserver").split()


def test_three_commands_give_a_service_that_survives_a_reboot(guest):
    """And a crash. The client is outside the guest, and checks the signatures."""
    page = blocks(ROOT / "docs/howto/run-a-server.md")[EVALUATION_BLOCK_COUNT:]
    guest.run("! command -v python3")
    guest.run(page[0].text)
    key, text = issue_requested_license(guest.run("cat /etc/palserver/request.json").encode())
    guest.run(f"cat > /etc/palserver/license.dat <<'LICENSE'\n{text}LICENSE")
    assert "Created the account palserver" in guest.run(page[1].text)

    wire = guest.wire
    with checkout("SKETCH", servers=wire.servername, publisher_keys=[key], timeout=LIMIT_S):
        assert wire.pool("SKETCH")["in_use"] == 1
    grant = wire.checkout(feature="SKETCH").body

    guest.send("systemctl reboot")
    guest.read()
    assert sorted(wait_until_served(guest)) == ["NRestarts=0", "User=palserver"]
    assert wire.renews(grant["id"])
    guest.run("systemctl reload palserver")

    guest.run("systemctl kill --signal KILL palserver")
    assert "NRestarts=1" in wait_until_served(guest)
    assert wire.renews(grant["id"])
    assert "Removed" in guest.run("/opt/palserver/palserver service --uninstall")
