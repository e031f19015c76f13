#!/bin/sh
# Unpack User-Mode Linux and Samba into DIRECTORY/root, for `make test-shares`. Needs Debian 12.
# Nothing is installed on the host, so no file server starts there.
set -eu
test ! -e "$1/ready" || exit 0
command -v apt-get >/dev/null || { echo 'These tests need Debian 12 on x86-64.' >&2; exit 1; }
echo "Creating $1. This takes a few minutes."
mkdir -p "$1/lists/partial" "$1/archives/partial" "$1/root/dev"
cd "$1"

apt-get update -qq
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
test -n "$mirror" || { echo 'apt has no Debian mirror. These tests need Debian 12.' >&2; exit 1; }

# Only the newer Samba in backports refuses to rename over a file that another client has open.
for suite in bookworm bookworm-backports; do
    echo "deb $mirror $suite main"
done >sources.list
: >status
run_apt() {
    apt-get -qq -o Dir::Etc::SourceList="$PWD/sources.list" -o Dir::Etc::SourceParts=- \
        -o Dir::State="$PWD" -o Dir::State::Status="$PWD/status" -o Dir::Cache="$PWD" "$@"
}
run_apt update
run_apt install --download-only --no-install-recommends -t bookworm-backports \
    user-mode-linux/bookworm busybox-static python3 libstdc++6 samba smbclient
for package in archives/*.deb; do
    dpkg -x "$package" root
done
touch ready
