"""The upgrade of a site that was set up with the guide, the files and the zip of release 0.15.0."""

import re
import shutil

import pytest

from palclient import __version__, checkout
from tests.system.container.container_host import ARCHIVE, GUIDE, TOOLS
from tests.system.container.steps import inspect_container, install_license, wait_for_master
from tools.markdown import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(900)]

OLD_VERSION = "0.15.0"
OLD_SOURCE_DIR = TOOLS / OLD_VERSION
OLD_GUIDE = OLD_SOURCE_DIR / GUIDE.relative_to(ROOT)


def set_up_old_site(host, workaround):
    """Follow the old guide, with a workaround after the build. Return the publisher's key."""
    (host.work_dir / ARCHIVE.name).unlink()
    for directory in ("examples/container", "dist"):
        shutil.copytree(OLD_SOURCE_DIR / directory, host.work_dir, dirs_exist_ok=True)
    host.run("podman tag debian:trixie-slim debian:bookworm-slim")  # The old base image.
    host.follow("Build the image", guide=OLD_GUIDE)
    host.run(workaround)
    host.follow("Request a license", 0, guide=OLD_GUIDE)
    host.follow("Request a license", 1, guide=OLD_GUIDE)
    return install_license(host, guide=OLD_GUIDE)


def read_identity(host):
    """Return the container's MAC address, its server's key, and the names of its volumes."""
    files = "/sys/class/net/eth0/address /etc/palserver/server.pem"
    volumes = {mount.get("Name") for mount in inspect_container(host)["Mounts"]}
    return host.run(f"podman exec palserver cat {files}"), volumes


def pin_address(host, engine):
    """Make the compose file set the container's current MAC address, which is the licensed one."""
    address = host.run("podman exec palserver cat /sys/class/net/eth0/address").strip()
    compose_file = host.work_dir / "compose.yaml"
    if engine == "docker":
        # Docker has ignored the old file's address. This is the guide's remedy for error -9.
        lines = f'mac_address: "{address}"\n    networks: {{default: {{}}}}'
        text = re.sub(r"mac_address: .*", lines, compose_file.read_text())
    else:
        text = (ROOT / "examples" / "container" / "compose.yaml").read_text()
        text = text.replace("YOUR_MAC_ADDRESS", address).replace("YOUR_HOST_NAME", host.name)
    compose_file.write_text(text)


# With Docker, the old guide stopped at "No such image", which has two obvious workarounds.
@pytest.mark.parametrize(
    "engine, workaround, image",
    [
        ("podman", "", "localhost/palserver"),
        ("docker", "docker tag palserver localhost/palserver", "localhost/palserver"),
        ("docker", "sed -i s,localhost/,, compose.yaml", "palserver"),
    ],
    ids=["podman", "docker-tagged", "docker-renamed"],
)
def test_upgrade_runs_new_version_with_same_host_id_and_volumes(boot, engine, workaround, image):
    host = boot("lic1")
    key = set_up_old_site(host, workaround)
    wait_for_master(host)
    assert OLD_VERSION in host.client.status()["software"]
    identity = read_identity(host)
    held = host.client.checkout(feature="SKETCH", count=4).body
    assert host.client.checkout(feature="SKETCH", user="eve", for_s=86400).status == 201

    host.run("rm palserver-*.zip")
    shutil.copy(ARCHIVE, host.work_dir)
    output = host.follow("Upgrade the server", replacements={"localhost/palserver": image})
    assert output.endswith(f"palserver {__version__}\n")

    wait_for_master(host)
    assert __version__ in host.client.status()["software"]
    assert read_identity(host) == identity
    assert host.client.renews(held["id"])
    assert host.client.pool("SKETCH")["in_use"] == 5

    pin_address(host, engine)
    host.take_down()
    host.run("podman-compose up -d")
    wait_for_master(host)
    assert read_identity(host) == identity

    host.client.checkin(held["id"])
    with checkout("SKETCH", servers=host.client.servername, publisher_keys=[key.public]):
        assert host.client.pool("SKETCH")["in_use"] == 2
