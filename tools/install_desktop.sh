#!/bin/sh
# Install the GUI tests' dependencies: Xvfb, xdotool, a window manager, ImageMagick for screenshots,
# a font, gettext, and the system libraries for Qt and Tk.
# PYTHON is the interpreter that runs the tests.
set -eu
packages='xvfb xdotool openbox imagemagick gettext binutils fonts-dejavu-core libfontconfig1
    libdbus-1-3 libegl1 libgl1 libxkbcommon-x11-0 libxcb-cursor0 libxcb-icccm4 libxcb-keysyms1
    libxcb-shape0 libxcb-xinerama0 libxcb-xkb1'
command -v apt-get >/dev/null || { echo "Install the equivalents of: $packages" >&2; exit 0; }
missing=
for package in $packages; do
    dpkg -s "$package" 2>/dev/null | grep -q '^Status: install ok' || missing="$missing $package"
done
# Check for the library itself, because newer Debian releases have renamed its package.
PATH=$PATH:/sbin:/usr/sbin ldconfig -p | grep -q libglib-2.0 || missing="$missing libglib2.0-0"
"${PYTHON:-python3}" -c 'import tkinter' 2>/dev/null || missing="$missing python3-tk"
test -n "$missing" || exit 0
test "$(id -u)" = 0 || { echo "Run first: sudo apt-get install$missing" >&2; exit 1; }
apt-get -qq update
DEBIAN_FRONTEND=noninteractive apt-get -qq install -y --no-install-recommends $missing
