#!/bin/sh
# Put the tools of `make test-container` into DIRECTORY: podman, podman-compose, Docker, Prometheus
# and the files of a base image. Debian's packages are only unpacked, so that no service starts.
set -eu
directory=$1
PYTHON=${PYTHON:-python3}
# The copy shows that this version of the script has finished.
script=$(realpath "$0")
! cmp -s "$script" "$directory/ready" || exit 0
type apt-get micromamba >/dev/null 2>&1 ||
    { echo 'Run this target on Debian, with micromamba on the PATH.' >&2; exit 1; }

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/lists/partial" "$work/archives/partial" "$directory"
touch "$work/status"
cd "$work"

private_apt() {
    apt-get -qq -o "Dir::State::lists=$work/lists" -o "Dir::Cache=$work" \
        -o APT::Sandbox::User=root -o Debug::NoLocking=true "$@"
}

private_apt update
private_apt download prometheus
dpkg -x prometheus_*.deb "$directory/prometheus"

# Docker needs iptables and an init program. Those of Debian 13 need a newer C library.
private_apt download iptables libip4tc2 libip6tc2 libxtables12 libnftnl11 tini
for package in iptables_*.deb lib*.deb tini_*.deb; do dpkg -x "$package" "$directory/docker"; done

# Debian 12's Docker is 20.10, so take Debian 13's.
keyring=/usr/share/keyrings/debian-archive-keyring.gpg
echo "deb [signed-by=$keyring] http://deb.debian.org/debian trixie main" > trixie.list
trixie_apt() {
    private_apt -o "Dir::Etc::sourcelist=$work/trixie.list" -o Dir::Etc::sourceparts=- "$@"
}
trixie_apt update
trixie_apt download docker.io docker-cli docker-buildx docker-compose containerd
for package in docker*.deb containerd_*.deb; do dpkg -x "$package" "$directory/docker"; done

# A subset of Debian 13's slim image. With an empty status file, apt also downloads all dependencies.
trixie_apt -o "Dir::State::status=$work/status" install --download-only --no-install-recommends \
    dash coreutils libstdc++6 zlib1g
rm -rf "$directory/base"
for package in archives/*.deb; do dpkg -x "$package" "$directory/base"; done
mkdir -p -m 1777 "$directory/base/tmp"
# The package base-files would add these links.
for name in bin lib lib64; do ln -s "usr/$name" "$directory/base/$name"; done

# Debian 12's versions are too old: its podman-compose ignores mac_address.
micromamba create -q -y -p "$directory/podman" --override-channels -c conda-forge 'podman>=5.8'
"$PYTHON" -m venv --clear "$directory/compose"
"$directory/compose/bin/pip" install -qq --no-input --disable-pip-version-check podman-compose==1.6.0
cp "$script" "$directory/ready"
