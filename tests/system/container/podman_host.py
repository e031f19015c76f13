"""A virtual host on which an administrator follows docs/howto/run-in-a-container.md."""

import os
import shlex
import shutil
import subprocess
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
COMMAND_TIMEOUT_S = 180

CONTAINERS_CONF = """
[containers]
log_driver = "k8s-file"
# podman's default limits can exceed those of the machine that runs the tests.
default_ulimits = ["nofile=20000:20000", "nproc=4096:4096"]
[network]
network_backend = "netavark"
firewall_driver = "nftables"
network_config_dir = "/run/networks"
[engine]
pull_policy = "never"
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
helper_binaries_dir = ["{tools}/podman/lib/podman"]
"""
STORAGE_CONF = """
[storage]
driver = "overlay"
graphroot = "{storage}"
runroot = "/run/storage"
"""

# The host's first process. When its input closes, the kernel ends all containers and mounts.
BOOT_SCRIPT = """
mount --bind "$0" /etc/hosts
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /dev/shm
echo ready
cat
"""


class PodmanHost:
    """Runs commands in the host's own network, mount and PID namespaces.

    Attributes:
        work_dir: The administrator's directory.
        volumes_dir: The directory in which podman keeps its volumes.
        client: Sends requests to the published port.
    """

    def __init__(self, machine, directory, pid):
        self.name = machine.name
        self.work_dir = directory / "work"
        self.volumes_dir = directory / "storage" / "volumes"
        self.client = ProtocolClient(27000, machine.address)
        self._environment = _write_podman_settings(directory)
        namespaces = f"/proc/{pid}/ns"
        self._nsenter = ["nsenter", f"--net={namespaces}/net", f"--mount={namespaces}/mnt"]
        self._nsenter.append(f"--pid={namespaces}/pid_for_children")

    def run(self, script):
        """Run a shell script in ``work_dir``, assert that it succeeds, and return stdout."""
        result = subprocess.run(
            [*self._nsenter, "sh", "-ec", f'cd "$0"\n{script}', self.work_dir],
            env=self._environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
        assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}"
        return result.stdout

    def follow(self, heading, index=0):
        """Run one shell block of a section of the guide, and check any documented output."""
        block = _list_shell_blocks(heading)[index]
        output = self.run(block.text.replace("/lic1/", f"/{self.name}/"))
        assert block.expected_output in {None, output}
        return output

    def read_log(self):
        """Return what the server's container has logged."""
        return self.run("podman logs palserver 2>&1")

    def create_compose_network(self):
        """Create the compose file's network without DNS, which conda-forge's podman lacks."""
        self.run("podman network create --ignore --disable-dns palserver_default")


def _list_shell_blocks(heading):
    """Return the shell blocks in one section of the guide."""
    before, section = GUIDE.read_text("utf-8").split(f"\n## {heading}\n")
    first_line = before.count("\n") + 2
    lines = range(first_line, first_line + section.partition("\n## ")[0].count("\n"))
    return [
        block
        for block in blocks(GUIDE)
        if block.kind == "sh" and int(block.location.partition(":")[2]) in lines
    ]


def _write_podman_settings(directory):
    """Keep all of podman's files in ``directory``, and return the environment that selects them."""
    settings_dir = directory / ".config" / "containers"
    settings_dir.mkdir(parents=True)
    shutil.copy(TOOLS / "podman/etc/containers/policy.json", settings_dir)
    (settings_dir / "containers.conf").write_text(CONTAINERS_CONF.format(tools=TOOLS))
    (settings_dir / "storage.conf").write_text(STORAGE_CONF.format(storage=directory / "storage"))
    (settings_dir / "registries.conf").write_text("unqualified-search-registries = []\n")
    return {
        "PATH": f"{TOOLS}/podman/bin:{TOOLS}/compose/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        "HOME": str(directory),
        "CONTAINERS_CONF": str(settings_dir / "containers.conf"),
        "CONTAINERS_STORAGE_CONF": str(settings_dir / "storage.conf"),
        "CONTAINERS_REGISTRIES_CONF": str(settings_dir / "registries.conf"),
        "PODMAN_IGNORE_CGROUPSV1_WARNING": "1",
    }


@contextmanager
def boot_host(machine, directory):
    """Yield a `PodmanHost` on a `VirtualHost`, with the base image and the guide's three files."""
    # By default, podman contacts public registries.
    assert machine.run("ip", "route", "show", "default") == ""
    shutil.copytree(ROOT / "examples" / "container", directory / "work")
    shutil.copy(ARCHIVE, directory / "work")
    command = ["nsenter", f"--net=/run/netns/{machine.namespace}"]
    command += ["unshare", "--mount-proc", "--pid", "--kill-child"]
    command += ["sh", "-ec", BOOT_SCRIPT, NETNS_CONFIG_DIR / machine.namespace / "hosts"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as init:
        assert init.stdout.readline() == b"ready\n"
        host = PodmanHost(machine, directory, init.pid)
        base = shlex.quote(str(TOOLS / "base"))
        host.run(f"tar -c -C {base} . | podman import - localhost/debian:bookworm-slim")
        host.create_compose_network()
        try:
            yield host
        finally:
            print(host.run("podman logs --tail 40 palserver 2>&1 || true"))  # noqa: T201
            # This removes the containers' cgroups, which would outlive the namespaces.
            host.run("podman pod rm --all --force --time 0; podman rm --all --force --time 0")
