#!/bin/sh
# Run a command in a network namespace that has only a loopback interface, so that third-party
# programs cannot contact other hosts. If the system has no such namespaces, warn and run it anyway.
# Usage: isolate_network.sh COMMAND [ARGUMENT...]
set -eu

# The equivalent of `ip link set lo up` (SIOCSIFFLAGS, IFF_UP), since iproute2 may be missing.
enable_loopback='
import fcntl, socket, struct
fcntl.ioctl(socket.socket(), 0x8914, struct.pack("16sH22x", b"lo", 1))
'

# Users other than root also need a user namespace.
for options in -n -rn; do
    if unshare "$options" python3 -c "$enable_loopback" 2>/dev/null; then
        exec unshare "$options" sh -c 'python3 -c "$0" && exec "$@"' "$enable_loopback" "$@"
    fi
done
echo 'Warning: cannot create a network namespace, so this command can reach the network.' >&2
exec "$@"
