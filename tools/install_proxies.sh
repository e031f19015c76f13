#!/bin/sh
# Put tinyproxy, nginx and haproxy into DIRECTORY/bin, unless they are on the PATH. Debian's packages
# are only unpacked, because installing them starts services.
set -eu
directory=$1
PATH=$PATH:/usr/sbin:$directory/bin
programs= packages=
for package in tinyproxy-bin nginx haproxy; do
    command -v "${package%-bin}" >/dev/null && continue
    programs="$programs ${package%-bin}" packages="$packages $package"
done
test -n "$programs" || exit 0
command -v apt-get >/dev/null || { echo "Install these on the PATH:$programs." >&2; exit 1; }

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/lists/partial" "$work/archives/partial" "$directory/bin"
directory=$(cd "$directory" && pwd)

# With private package lists, apt does not need root. It also downloads any missing libraries.
set -- -qq -o "Dir::State::lists=$work/lists" -o "Dir::Cache=$work" -o APT::Sandbox::User=root \
    -o Debug::NoLocking=true
apt-get "$@" update
apt-get "$@" install --download-only --no-install-recommends $packages
for package in "$work"/archives/*.deb; do dpkg -x "$package" "$directory/root"; done

# Quote the argument for the shell.
quote() { printf "'%s'" "$(printf %s "$1" | sed "s/'/'\\\\''/g")"; }

libraries=$(find "$directory/root" -name 'lib*.so.*' -exec dirname {} \; | sort -u | paste -sd: -)
for program in $programs; do
    path=$(find "$directory/root" -type f -path "*bin/$program")
    test -n "$path" || { echo "The packages have no program $program." >&2; exit 1; }
    printf '#!/bin/sh\nLD_LIBRARY_PATH=%s exec %s "$@"\n' "$(quote "$libraries")" "$(quote "$path")" \
        >"$directory/bin/$program"
    chmod +x "$directory/bin/$program"
done
