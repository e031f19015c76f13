#!/bin/sh
# Put tinyproxy, nginx and haproxy into FOLDER/bin, unless they are on the PATH. Debian's packages
# are only unpacked, because installing them starts services.
set -eu
folder=$1
PATH=$PATH:/usr/sbin:$folder/bin
programs= packages=
for package in tinyproxy-bin nginx haproxy; do
    command -v "${package%-bin}" >/dev/null && continue
    programs="$programs ${package%-bin}" packages="$packages $package"
done
test -n "$programs" || exit 0
command -v apt-get >/dev/null || { echo "Install these on the PATH:$programs." >&2; exit 1; }

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/lists/partial" "$work/archives/partial" "$folder/bin"
folder=$(cd "$folder" && pwd)

# With lists of its own, apt needs no root. It also fetches the libraries that this machine lacks.
set -- -qq -o "Dir::State::lists=$work/lists" -o "Dir::Cache=$work" -o APT::Sandbox::User=root \
    -o Debug::NoLocking=true
apt-get "$@" update
apt-get "$@" install --download-only --no-install-recommends $packages
for package in "$work"/archives/*.deb; do dpkg -x "$package" "$folder/root"; done

# Prints its argument as one word of the shell.
quote() { printf "'%s'" "$(printf %s "$1" | sed "s/'/'\\\\''/g")"; }

libraries=$(find "$folder/root" -name 'lib*.so.*' -exec dirname {} \; | sort -u | paste -sd: -)
for program in $programs; do
    path=$(find "$folder/root" -type f -path "*bin/$program")
    test -n "$path" || { echo "The packages have no program $program." >&2; exit 1; }
    printf '#!/bin/sh\nLD_LIBRARY_PATH=%s exec %s "$@"\n' "$(quote "$libraries")" "$(quote "$path")" \
        >"$folder/bin/$program"
    chmod +x "$folder/bin/$program"
done
