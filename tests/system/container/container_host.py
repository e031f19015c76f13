"""A virtual host on which an administrator follows docs/howto/run-in-a-container.md."""

import os
import shlex
import shutil
import subprocess
from abc import ABC, abstractmethod
from contextlib import contextmanager
from pathlib import Path

from palclient import __version__
from tests.support.processes.servers import ProtocolClient
from tests.system.hosts.machines import NETNS_CONFIG_DIR
from tools.bundle.__main__ import platform_name
from tools.markdown import ROOT, blocks

TOOLS = Path(os.environ.get("CONTAINER_TOOLS", ""))
"""The directory that tools/install_containers.sh has filled."""

ARCHIVE = ROOT / "dist" / f"palserver-{__version__}-{platform_name()}.zip"
GUIDE = ROOT / "docs" / "howto" / "run-in-a-container.md"
SYSTEM_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
COMMAND_TIMEOUT_S = 180

# The host's first process. When its input closes, the kernel ends all containers and mounts.
# The mounts keep the engine from changing the real machine, and hide any other engine's socket.
BOOT_SCRIPT = """
hosts_file=$0 address=$1
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /dev/shm
for directory in /etc /opt /var/lib; do
    upper=/run/upper$directory work=/run/work$directory
    mkdir -p $upper $work
    mount -t overlay -o lowerdir=$directory,upperdir=$upper,workdir=$work overlay $directory
done
rm -f /etc/hosts /etc/resolv.conf
cp "$hosts_file" /etc/hosts
echo "nameserver $address" > /etc/resolv.conf

# A new sysfs shows the interfaces of this network namespace.
mkdir /run/cgroup
mount --rbind /sys/fs/cgroup /run/cgroup
mount -t sysfs sysfs /sys
mount --move /run/cgroup /sys/fs/cgroup
echo ready
cat
"""


class ContainerHost(ABC):
    """Runs commands in the host's own network, mount and PID namespaces.

    Commands are written for podman, as in the guide. A subclass translates them for its engine.

    Attributes:
        work_dir: The administrator's directory.
        client: Sends requests to the published port.
    """

    def __init__(self, machine, directory, pid):
        self.name = machine.name
        self.namespace = machine.namespace
        self.address = machine.address
        self.work_dir = directory / "work"
        self.client = ProtocolClient(27000, machine.address)
        self._directory = directory
        self._environment = self._write_settings()
        namespaces = f"/proc/{pid}/ns"
        self._nsenter = ["nsenter", f"--net={namespaces}/net", f"--mount={namespaces}/mnt"]
        self._nsenter.append(f"--pid={namespaces}/pid_for_children")

    @abstractmethod
    def _write_settings(self):
        """Keep the engine's files in the host's directory, and return the environment for it."""

    @abstractmethod
    def start_engine(self, base_image_command):
        """Prepare the engine, and import the base image that the shell command prints."""

    @abstractmethod
    def stop_engine(self):
        """Remove the containers and their cgroups, which would outlive the namespaces."""

    def translate(self, script):
        """Return what an administrator types for a script that is written for podman."""
        return script

    def run(self, script):
        """Run a shell script in ``work_dir``, assert that it succeeds, and return stdout."""
        script = self.translate(script)
        result = subprocess.run(
            [*self._nsenter, "sh", "-ec", f'cd "$0"\n{script}', self.work_dir],
            env=self._environment,
            umask=0o027,  # As on a hardened machine, the server's user cannot read root's files.
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
        assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}"
        return result.stdout

    def follow(self, heading, index=0, *, guide=GUIDE, replacements=None):
        """Run one shell block of a section of the guide, and check any documented output.

        ``replacements`` maps text in the block to what the administrator types instead.
        """
        block = _list_shell_blocks(guide, heading)[index]
        script = block.text.replace("/lic1/", f"/{self.name}/")
        for old, new in (replacements or {}).items():
            assert old in script
            script = script.replace(old, new)
        output = self.run(script)
        assert block.expected_output in {None, output}
        return output

    def take_down(self, flags=""):
        """Remove the server's container and its network."""
        self.run(f"podman-compose down {flags}")

    def read_log(self):
        """Return what the server's container has logged."""
        return self.run("podman logs palserver 2>&1")


def _list_shell_blocks(guide, heading):
    """Return the shell blocks in one section of the guide."""
    before, section = guide.read_text("utf-8").split(f"\n## {heading}\n")
    first_line = before.count("\n") + 2
    lines = range(first_line, first_line + section.partition("\n## ")[0].count("\n"))
    return [
        block
        for block in blocks(guide)
        if block.kind == "sh" and int(block.location.partition(":")[2]) in lines
    ]


@contextmanager
def boot_host(host_class, machine, directory):
    """Yield a `ContainerHost` on a `VirtualHost`, with the base image and the guide's files."""
    # By default, both engines contact public registries.
    assert machine.run("ip", "route", "show", "default") == ""
    assert machine.run("ip", "-6", "route", "show", "default") == ""
    shutil.copytree(ROOT / "examples" / "container", directory / "work")
    shutil.copy(ARCHIVE, directory / "work")
    command = ["nsenter", f"--net=/run/netns/{machine.namespace}"]
    command += ["unshare", "--mount-proc", "--pid", "--kill-child", "sh", "-ec", BOOT_SCRIPT]
    command += [NETNS_CONFIG_DIR / machine.namespace / "hosts", machine.address]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as init:
        assert init.stdout.readline() == b"ready\n"
        host = host_class(machine, directory, init.pid)
        try:
            host.start_engine(f"tar -c -C {shlex.quote(str(TOOLS / 'base'))} .")
            yield host
        finally:
            print(host.run("podman logs --tail 40 palserver 2>&1 || true"))  # noqa: T201
            host.stop_engine()
