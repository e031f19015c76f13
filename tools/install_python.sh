#!/bin/sh
# Print the command for Python VERSION. If it is not on the PATH, install it under DIRECTORY.
set -eu
version=$1
prefix=$2/python$version
for python in "python$version" "$prefix/bin/python"; do
    if "$python" -c '' 2>/dev/null; then echo "$python"; exit 0; fi
done
if ! command -v micromamba >/dev/null; then
    echo "Put python$version on the PATH, or install micromamba, which downloads it." >&2
    exit 1
fi
micromamba create -q -y -p "$prefix" --override-channels -c conda-forge "python=$version" >&2
echo "$prefix/bin/python"
