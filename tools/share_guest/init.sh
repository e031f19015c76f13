#!/bin/busybox sh
# The guest's first process: start Samba, mount its share, run Python, and print its status.
set -eu
test $$ = 1 -a "$0" = /init || { echo 'This script only runs in the guest.' >&2; exit 1; }
trap 'echo "Guest exit status: $?"; /bin/busybox sleep 60' EXIT
. /settings
export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LANG=C.UTF-8

busybox mkdir -p /proc /sys /root /tmp /run/samba /source /packages /srv/share
busybox mount -t proc proc /proc
busybox --install -s
mount -t sysfs sysfs /sys
mount -t hostfs -o "ro,$source" none /source
mount -t hostfs -o "ro,$packages" none /packages
ln -s /usr/lib/uml/modules /lib/modules
modprobe -a cifs cmac ccm gcm hmac sha512_generic nls_utf8
hostname guest
echo '127.0.0.1 localhost guest' >/etc/hosts
ip link set lo up

printf 'root:x:0:0::/root:\nnobody:x:65534:65534::/:\n' >/etc/passwd
printf 'root:x:0:\nusers:x:100:\nnogroup:x:65534:\n' >/etc/group
uid=1000
accounts='admin operator owner stranger'
for account in $accounts; do
    echo "$account:x:$((uid += 1)):100::/:" >>/etc/passwd
    printf 'test\ntest\n' | smbpasswd -s -a "$account" >/dev/null
done
chmod 777 /tmp /srv/share
smbd
timeout 120 sh -c 'until netstat -ltn 2>/dev/null | grep -q :445; do sleep 1; done'
echo "Linux $(uname -r), Samba $(smbd --version)"

mount_share() {
    mkdir -p "/mnt/$1"
    mount -t cifs -o "ip=127.0.0.1,nosharesock,password=test,username=$2" //guest/share "/mnt/$1"
}
for account in $accounts; do
    mount_share "$account" "$account"
done
mount_share cifsacl admin,cifsacl
mount_share uncached admin,actimeo=0

cd /source
IN_SHARE_GUEST=1 PYTHONPATH=/source:/packages python3 "$@" 2>&1
