#!/bin/sh
# Install Debian with systemd but no Python in DIRECTORY/root, for `make test-systemd`. Needs root.
set -eu
directory=$1
if ! type debootstrap qemu-system-x86_64 mke2fs >/dev/null 2>&1; then
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -qq -y -o DPkg::Lock::Timeout=300 \
        --no-install-recommends debootstrap qemu-system-x86 e2fsprogs >/dev/null
fi
if [ ! -e "$directory/ready" ]; then
    echo "Creating $directory. This takes a few minutes."
    mkdir -p "$directory"
    debootstrap --variant=minbase --include=systemd-sysv,dbus,unzip,linux-image-cloud-amd64 \
        bookworm "$directory/root" >"$directory/log"
    touch "$directory/ready"
fi
