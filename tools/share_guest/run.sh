#!/bin/sh
# Run Python in a User-Mode Linux guest that has Samba and the cifs client, but no network device.
# The guest sees the current directory and the packages of PYTHON, both read-only. Needs root.
# Usage: run.sh DIRECTORY PYTHON ARGUMENT...
set -eu
tools=$(dirname "$0")
directory=$1
python=$2
shift 2
test "$(id -u)" = 0 || { echo 'These tests need root.' >&2; exit 1; }
"$python" -c 'import sys; sys.exit(sys.version_info[:2] != (3, 11))' ||
    { echo 'The guest has Python 3.11, so the tests must use it too.' >&2; exit 1; }
sh "$tools/unpack.sh" "$directory"

root=$directory/root
install -m 755 "$tools/init.sh" "$root/init"
cp "$tools/smb.conf" "$root/etc/samba"
"$python" - "$@" >"$root/settings" <<'END'
import os, shlex, sys, sysconfig
print(f"source={shlex.quote(os.getcwd())}")
print(f"packages={shlex.quote(sysconfig.get_path('purelib'))}")
print(f"set -- {shlex.join(sys.argv[1:])}")
END
# Compiling is much slower in the guest.
"$python" -m compileall -q "$root/usr/lib/python3.11" palclient palserver

cd "$directory"
trap 'rm -f disk.img console' EXIT
mke2fs -q -F -t ext4 -d root disk.img 1G >/dev/null
rm -rf console guest
mkfifo console
# The kernel can hang when it powers off. When sed exits, its PID namespace ends, and the guest too.
timeout --foreground --kill-after 1 900 unshare --net --pid --fork --kill-child sh -c '
    root/usr/bin/linux.uml mem=1G ubd0=disk.img root=/dev/ubda rw init=/init uml_dir=. umid=guest \
        loglevel=1 con=null con0=null,fd:1 >console &
    exec sed -u "/^Guest exit status/q" console' | tee console.log
grep -q '^Guest exit status: 0' console.log
