#!/bin/sh
# Run `make demo` and `make test` as a new user would: from a source archive of HEAD, without root,
# in a path with a space, and on the distribution's Python.
set -eu
python=/usr/bin/python3
account=palclient-test

# Not in TMPDIR, which another user may be unable to enter.
scratch=$(mktemp -d /tmp/palclient-archive.XXXXXX)
trap 'rm -rf "$scratch"' EXIT
trap 'exit 1' HUP INT TERM
home="$scratch/new user"
mkdir -p "$home/palclient" "$home/tmp"
git archive --output "$scratch/source.tar" HEAD
cd "$home/palclient"
tar -xf "$scratch/source.tar"

if [ "$(id -u)" = 0 ] && ! "$python" -c 'import ensurepip' 2>/dev/null; then
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -qq -y -o DPkg::Lock::Timeout=300 \
        --no-install-recommends python3-venv >/dev/null
fi

# Download as the caller, whose pip settings and certificates the other user may be unable to read.
"$python" -m venv "$scratch/pip"
"$scratch/pip/bin/python" -m pip download --no-input --disable-pip-version-check -qq \
    --dest "$scratch/wheels" --require-hashes \
    -r requirements/pip.txt -r requirements/demo.txt -r requirements/test.txt

set -- env -i HOME="$home" TMPDIR="$home/tmp" PATH=/usr/bin:/bin LANG=C.UTF-8 CI="${CI:-}" \
    PIP_CONFIG_FILE=/dev/null PIP_NO_INDEX=1 PIP_FIND_LINKS="$scratch/wheels"
if [ "$(id -u)" = 0 ]; then
    id "$account" >/dev/null 2>&1 || /usr/sbin/useradd --no-create-home "$account"
    chown -hR "$account:" "$scratch"
    set -- setpriv --reuid "$account" --regid "$(id -g "$account")" --clear-groups "$@"
fi
"$@" make demo
"$@" make test EACH_PYTHON=1 SKIPPED_TESTS="${SKIPPED_TESTS:-}"
