#!/bin/sh
# Put etcd and etcdctl into DIRECTORY/bin, unless they are on the PATH. Debian's packages are only
# unpacked, because installing them starts a service.
set -eu
directory=$1
PATH=$PATH:$directory/bin
if command -v etcd >/dev/null && command -v etcdctl >/dev/null; then exit 0; fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

from_debian() (
    command -v apt-get >/dev/null && cd "$work" && mkdir -p lists/partial || exit 1
    # With a private directory for its package lists, apt does not need root.
    set -- -qq -o "Dir::State::lists=$work/lists" -o "Dir::Cache=$work" -o APT::Sandbox::User=root
    apt-get "$@" update
    apt-get "$@" download etcd-server etcd-client || exit 1
    for package in ./*.deb; do dpkg -x "$package" . || exit 1; done
)

if from_debian; then
    mkdir -p "$directory/bin"
    mv "$work"/usr/bin/* "$directory/bin"
elif command -v micromamba >/dev/null; then
    micromamba create -q -y -p "$directory" --override-channels -c conda-forge 'etcd>=3.4'
else
    echo 'Install etcd 3.4 or later, and put etcd and etcdctl on the PATH.' >&2
    exit 1
fi
