"""Partial failures of one machine. Each takes the triad and the server that is to fail."""

import os
import shutil
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.support.etcd.managed_triad import started_etcd_pids
from tests.support.slow_disk import SlowDisk, slow_disk_skip_reason
from tests.system.partial_failures.triad import ETCD_PORT, LICENSE_PORT, POOL_SEATS, wait_for

TO_LICENSE_PORT = f"tcp dport {LICENSE_PORT}"
TO_ETCD_PORTS = f"tcp dport {ETCD_PORT}-{ETCD_PORT + 1}"
REJECT = "reject with tcp reset"
CGROUP_PERIOD_US = 100_000


def _run(*command):
    subprocess.run(command, check=True, timeout=60)


def _repeat(triad, action, pause_s):
    """Call ``action`` in the background until the test ends."""
    stopped = threading.Event()

    def loop():
        action()
        while not stopped.wait(pause_s):
            action()

    # Cleanup runs in reverse: stop the loop, re-raise any error from it, and shut down the thread.
    executor = triad.cleanup.enter_context(ThreadPoolExecutor(1))
    triad.cleanup.callback(executor.submit(loop).result)
    triad.cleanup.callback(stopped.set)


def _start_as_etcd_leader(triad, server):
    """Restart a server, and make its etcd member the leader, which is the worst case."""
    server.restart()
    wait_for(server.status, "the server listens")
    triad.move_etcd_leader(server)


# --- Network ---


def firewall(rule, hook="input"):
    """Return a fault that adds a rule. ``{clients}`` and ``{servers}`` stand for addresses."""

    def add_rule(triad, server):
        clients = ", ".join(client.address for client in triad.clients)
        servers = ", ".join(peer.machine.address for peer in triad.servers)
        server.filter_packets(rule.format(clients=f"{{{clients}}}", servers=f"{{{servers}}}"), hook)

    return add_rule


def block_license_port(server, *machines):
    for machine in machines:
        server.filter_packets(f"ip saddr {machine.address} {TO_LICENSE_PORT} drop")


def both_directions(rule):
    """Return a fault that applies a rule to inbound and outbound packets."""

    def add_rules(triad, server):
        # On the router, because the sender would notice a drop in its own firewall.
        for side in ("saddr", "daddr"):
            match = f"ip {side} {server.machine.address}"
            triad.network.firewall.run("nft", f"insert rule ip firewall forward {match} {rule}")

    return add_rules


def reinstall_with_closed_port(triad, server):
    """Restart the server with no state, behind a firewall that drops its license port."""
    server.stop()
    shutil.rmtree(server.state_dir)
    server.filter_packets(f"{TO_LICENSE_PORT} drop")
    _start_as_etcd_leader(triad, server)


def reboot_behind(rule):
    """Return a fault that restarts the server behind a rule, so that no connection predates it."""

    def reboot(triad, server):
        server.stop()
        server.filter_packets(rule)
        _start_as_etcd_leader(triad, server)

    return reboot


def _partition(triad, server, peer):
    addresses = server.machine.address, peer.machine.address
    triad.network.firewall.add_fault("drop_all", addresses, addresses[::-1])


def cut_from_other_candidate(triad, _server):
    """Partition the primary from the secondary, the only two servers that can be the master."""
    _partition(triad, triad.primary, triad.secondary)


def cut_from_tertiary(triad, server):
    _partition(triad, server, triad.tertiary)


def flap_link(triad, server):
    """Take the server's link down and up every four seconds, until the test ends."""

    def flap():
        server.machine.set_link("down")
        time.sleep(4)
        server.machine.set_link("up")

    _repeat(triad, flap, pause_s=4)


# --- Configuration ---


def use_tls(triad, _server):
    triad.enable_tls()


def expire_certificate(triad, server):
    """Let the certificate expire while the server runs. Open connections keep working."""
    lifetime_s = 5
    expiry = datetime.now(UTC) + timedelta(seconds=lifetime_s)
    triad.write_certificate(server, server.machine.name, not_after=expiry)
    server.process.send_signal(signal.SIGHUP)
    time.sleep(lifetime_s)


def install_certificate_for_other_name(triad, server):
    server.stop()
    triad.write_certificate(server, "other.example")
    _start_as_etcd_leader(triad, server)


def install_older_license(triad, server):
    """Restart the server with a license that is missing the SPARE feature."""
    server.stop()
    triad.write_license(server, POOL=POOL_SEATS)
    _start_as_etcd_leader(triad, server)


def use_access_keys(triad, _server):
    """Configure the same access key on all servers and clients, before they start."""
    key = "site-0123456789abcdef"
    triad.client_settings["PALCLIENT_ACCESS_KEY"] = key
    for server in triad.servers:
        (server.directory / "keys").write_text(key)
        server.command += ["--access-keys", "keys"]


def install_other_access_keys(triad, server):
    """Restart the server with an access key that its peers and the clients do not have."""
    server.stop()
    (server.directory / "keys").write_text("other-0123456789abcdef")
    _start_as_etcd_leader(triad, server)


# --- Processes ---


def exhaust_file_descriptors(_triad, server):
    """Lower the running server's limit to three descriptors, so that it can open no more."""
    _run("prlimit", f"--pid={server.pid}", "--nofile=3:")


def freeze_etcd(_triad, server):
    os.kill(started_etcd_pids(server)[-1], signal.SIGSTOP)


def crash_repeatedly(triad, server):
    def crash():
        server.power_off()
        server.restart()

    _repeat(triad, crash, pause_s=8)


def starve_cpu(triad, server):
    """Let the server and its etcd member run 5 % of the time, without loading the test machine."""
    pids = server.pid, started_etcd_pids(server)[-1]

    def stall():
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        time.sleep(0.95)
        for pid in pids:
            os.kill(pid, signal.SIGCONT)

    _repeat(triad, stall, pause_s=0.05)


def limit_cpu(triad, server, cores):
    """Move the running server and its etcd member to a new cgroup with a share of a core."""
    root = Path("/sys/fs/cgroup")
    is_version_2 = (root / "cgroup.controllers").exists()
    group = (root if is_version_2 else root / "cpu") / server.machine.namespace

    def remove_group():
        wait_for(lambda: not (group / "cgroup.procs").read_text(), "the cgroup is empty")
        group.rmdir()

    try:
        group.mkdir()
        triad.final_cleanup.callback(remove_group)
        quota_file = group / ("cpu.max" if is_version_2 else "cpu.cfs_quota_us")
        quota_file.write_text(str(round(cores * CGROUP_PERIOD_US)))
    except OSError as error:
        pytest.skip(f"cannot limit the CPU time here: {error}")
    for pid in server.pid, started_etcd_pids(server)[-1]:
        (group / "cgroup.procs").write_text(str(pid))


# --- Disk ---


def use_slow_disk(triad, process):
    """Return the `SlowDisk` of a server or etcd member that has not been started yet."""
    if reason := slow_disk_skip_reason():
        pytest.skip(reason)
    disk = triad.final_cleanup.enter_context(SlowDisk())
    process.command[:0] = disk.command_prefix
    return disk


def use_own_volume(triad, server):
    """Put the state directory on a small file system, so that disk faults affect nothing else."""
    image = server.directory / "volume.img"
    server.state_dir.mkdir()
    triad.final_cleanup.callback(image.unlink, missing_ok=True)
    try:
        _run("mkfs.ext4", "-q", "-m0", image, "256M")
        _run("mount", "-o", "loop", image, server.state_dir)
    except (OSError, subprocess.CalledProcessError) as error:
        pytest.skip(f"cannot mount an ext4 image here: {error}")
    triad.final_cleanup.callback(_run, "umount", "--lazy", server.state_dir)
    server.state_dir.chmod(0o700)


def _volume(server):
    assert server.state_dir.is_mount(), "disk faults need use_own_volume"
    return server.state_dir


def fill_disk(_triad, server):
    with (_volume(server) / "filler").open("wb") as filler, suppress(OSError):
        os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(server.state_dir).total)
    assert shutil.disk_usage(server.state_dir).free < 4096


def make_disk_read_only(_triad, server):
    """Stop all writes, as ext4 does after an error. A plain remount fails while files are open."""
    _run("mount", "-o", "remount,abort", _volume(server))


def hang_disk(triad, server):
    """Freeze the server's file system, so that writes block until the test ends."""
    # The shell thaws the volume when its input closes, even if the test is killed.
    script = 'fsfreeze --freeze "$0" && echo frozen && read _; fsfreeze --unfreeze "$0"'
    shell = subprocess.Popen(
        ["sh", "-c", script, _volume(server)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        start_new_session=True,
    )
    triad.cleanup.enter_context(shell)
    assert shell.stdout.readline() == b"frozen\n"
