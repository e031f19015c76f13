"""The server guide's commands under a real systemd, with a reboot: ``make test-systemd``.

The QEMU guest runs Debian without Python. Its only network access is one forwarded port.
"""

import os
import re
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from palclient import Client, checkout
from tests.support.ports import free_ports
from tests.support.processes.children import wait_until
from tests.support.processes.guides import EVALUATION_BLOCK_COUNT, issue_requested_license
from tests.support.processes.server_tls import write_certificate
from tests.support.processes.servers import HOST, ProtocolClient
from tools.markdown import ROOT, blocks

GUEST_DIR = Path(os.environ.get("GUEST", ""))
TIMEOUT_S = 1800

pytestmark = [
    pytest.mark.slow,
    pytest.mark.real,
    pytest.mark.timeout(2 * TIMEOUT_S),
    pytest.mark.skipif("GUEST" not in os.environ, reason="needs a guest: make test-systemd"),
]

GUEST_FILES = {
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


class QemuGuest:
    """A virtual machine with a root shell on its second serial port.

    The first port is the console, which is saved to ``console.log``.
    """

    def __init__(self, image, port):
        """Boot the disk ``image``, and forward the host's ``port`` to the guest's port 27000."""
        (kernel,) = GUEST_DIR.glob("root/boot/vmlinuz-*")
        (initrd,) = GUEST_DIR.glob("root/boot/initrd.*")
        wants = "systemd.wants=shell.service systemd.wants=systemd-networkd.service"
        command = ["qemu-system-x86_64", "-nodefaults", "-display", "none", "-m", "1024"]
        # The guest's clock counts instructions, so a busy host causes no timeouts in it.
        command += ["-accel", "tcg", "-icount", "shift=2", "-kernel", kernel, "-initrd", initrd]
        command += ["-append", f"root=/dev/vda rw console=ttyS0 {wants}"]
        command += ["-drive", f"file={image},format=raw,if=virtio", "-device", "virtio-rng-pci"]
        command += ["-nic", f"user,model=virtio,restrict=on,hostfwd=tcp:{HOST}:{port}-:27000"]
        command += ["-serial", f"file:{GUEST_DIR}/console.log", "-serial", "stdio"]
        self.qemu = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, errors="replace"
        )

    def read_output(self):
        """Return the shell's output up to "END <exit code>", and assert that the code is 0.

        The guest prints that marker after booting and after each command.
        """
        output = ""
        for line in self.qemu.stdout:
            print(line, end="", flush=True)  # noqa: T201
            if end_marker := re.search(r"END (\d+)$", line):
                assert end_marker[1] == "0", output
                return output
            output += line
        raise AssertionError(f"qemu has exited: {output}")

    def send(self, line):
        """Send a line to the guest's shell without waiting for output."""
        print(line, file=self.qemu.stdin, flush=True)

    def run(self, command):
        """Run a shell command in the guest, assert that it succeeds, and return its output."""
        self.send(f"{{ {command}\n}} </dev/null; echo END $?")
        return self.read_output()


@pytest.fixture
def guest(archive, tmp_path):
    """Yield a booted guest with the bundle's zip in /root. ``client`` talks to its port 27000."""
    # GUEST_DIR/root becomes the guest's file system.
    for name, text in GUEST_FILES.items():
        (GUEST_DIR / "root" / name).write_text(text)
    shutil.copy(archive, GUEST_DIR / "root" / "root" / "palserver-0-linux.zip")
    image = tmp_path / "disk"
    (port,) = free_ports(1)
    subprocess.run(
        ["mke2fs", "-q", "-t", "ext4", "-d", GUEST_DIR / "root", image, "2G"], check=True
    )
    machine = QemuGuest(image, port)
    machine.client = ProtocolClient(port)
    with machine.qemu:
        try:
            # Wait for the guest to boot.
            machine.read_output()
            yield machine
        finally:
            machine.qemu.kill()
    image.unlink()


def wait_for_service(guest):
    """Wait until the palserver unit is running, and return its User and NRestarts properties."""
    wait_until(
        lambda: "=running" in guest.run("sleep 2; systemctl show -p SubState palserver"),
        "the unit runs",
        TIMEOUT_S,
    )
    return guest.run("systemctl show -p User -p NRestarts palserver").split()


def test_service_installed_by_guide_keeps_seats_across_reboot_and_crash(guest):
    """The client runs outside the virtual machine, and verifies the server's signatures."""
    guide_blocks = blocks(ROOT / "docs/howto/run-a-server.md")[EVALUATION_BLOCK_COUNT:]

    # On a machine without Python, the guide's first block unpacks the bundle and requests a
    # license. The second installs the service.
    guest.run("! command -v python3")
    guest.run(guide_blocks[0].text)
    key, license_text = issue_requested_license(
        guest.run("cat /etc/palserver/request.json").encode()
    )
    guest.run(f"cat > /etc/palserver/license.dat <<'LICENSE'\n{license_text}LICENSE")
    assert "Created the account palserver" in guest.run(guide_blocks[1].text)

    client = guest.client
    with checkout("SKETCH", servers=client.servername, publisher_keys=[key], timeout=TIMEOUT_S):
        assert client.pool("SKETCH")["in_use"] == 1
    grant = client.checkout(feature="SKETCH").body

    guest.send("systemctl reboot")
    # Wait for the guest to boot.
    guest.read_output()
    assert sorted(wait_for_service(guest)) == ["NRestarts=0", "User=palserver"]
    assert client.renews(grant["id"])
    guest.run("systemctl reload palserver")

    # systemd restarts a crashed server.
    guest.run("systemctl kill --signal KILL palserver")
    assert "NRestarts=1" in wait_for_service(guest)
    assert client.renews(grant["id"])
    assert "Removed" in guest.run("/opt/palserver/palserver service --uninstall")


def test_frozen_file_system_does_not_stop_renewals_on_older_kernel(guest, tmp_path):
    """On the guest's kernel, a blocked page fault in one thread stops all memory allocation."""
    (_, cert_file), ca_file = write_certificate(tmp_path)
    license_text = (
        "SERVER lic1 ANY 27000\nVENDOR acme\nFEATURE F acme 1.0 permanent 9 SIGN=0123ABCD"
    )
    guest.run(f"echo '{license_text}' >license.dat; echo '{cert_file.read_text()}' >tls.pem")
    flags = "--state-dir state --listen 0.0.0.0 --tls-cert tls.pem --allow-plain"
    guest.run("unzip -q palserver-0-linux.zip")
    guest.run(f"palserver/palserver run --license license.dat {flags} >/run/output 2>&1 &")
    guest.run("timeout 600 sh -c 'until grep -q listens /run/output; do sleep 1; done'")
    server = guest.client
    checkout_id = server.checkout().body["id"]

    guest.run("sleep 2; fsfreeze --freeze /")  # The image is discarded, so it needs no thaw.
    assert server.checkout().status == 503
    with ExitStack() as stack:
        for _ in range(20):  # Each TLS connection makes the server allocate memory.
            stack.enter_context(Client(server.servername, tls=ca_file, timeout=60)).usage()
            assert server.renews(checkout_id)
