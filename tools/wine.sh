#!/usr/bin/env bash
# Run conda-forge's Windows Python under Wine. Requires Linux on x86-64.
#
#   tools/wine.sh setup                 install what is missing; `setup qt` adds PySide6
#   tools/wine.sh screen                restart Wine with its windows on DISPLAY, at WINE_DPI
#   tools/wine.sh python -m pytest ...  run a Windows program on the sources of this checkout
#
# WINE_HOME is the installation directory, which several checkouts can share.
# Programs run in a virtual environment, as a developer's do, so python.exe is only a launcher.
# WINE_BASE_PYTHON=1 sets up and uses the interpreter's own environment instead.
set -euo pipefail

# Debian's Wine has no preloader, so a randomly placed heap can take an address that Wine needs.
# A process then fails to start, with error 1359. Some containers forbid setarch.
if [[ -z ${WINE_FIXED_ADDRESSES:-} ]] && setarch --addr-no-randomize true 2>/dev/null; then
    WINE_FIXED_ADDRESSES=1 exec setarch --addr-no-randomize bash "${BASH_SOURCE[0]}" "$@"
fi

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
home=${WINE_HOME:-$root/.venv-wine}
python=$home/prefix/drive_c/Python
venv=$home/prefix/drive_c/venv

export WINEPREFIX=$home/prefix WINEARCH=win64 WINEDEBUG=${WINEDEBUG:--all}
export WINEPATH='C:\Python;C:\Python\Scripts;C:\Python\Library\bin'
# No installers, debugger or menu entries; Microsoft's C runtime instead of Wine's.
export WINEDLLOVERRIDES='mscoree=;mshtml=;winedbg.exe=;winemenubuilder.exe=;ucrtbase=n,b'
WINEDLLOVERRIDES+=';mountmgr.sys=' # every stat() would query it, slowing imports by a third
export LC_ALL=C.UTF-8 # Wine decodes file names with it
# It is a Linux path. Debian's Wine also finds its server there, so all commands must agree on it.
unset TMPDIR

if [[ -n ${WINE_BASE_PYTHON:-} ]]; then
    packages=$python/Lib/site-packages
    installed=$home/installed
else
    packages=$venv/Lib/site-packages
    installed=$venv/installed
    WINEPATH='C:\venv\Scripts;'$WINEPATH
fi

# Start Wine's background processes now, or they would hold the first program's pipes open.
boot() {
    wineserver -p20 || true # fails if it is already running
    wine cmd /c exit
} </dev/null >/dev/null 2>&1

# Likewise for Wine's desktop process, which starts on demand and runs while a program uses it.
keep_desktop() {
    coproc wine 'C:\Python\python.exe' -I -S -c \
        'import ctypes; print(ctypes.windll.user32.GetDesktopWindow(), flush=True); input()' 2>&1
    read -r -t 120 -u "${COPROC[0]}" || fail 'Python does not start under Wine.'
}

run() {
    boot
    keep_desktop # until this shell exits
    # Unset the environment variables that hold Linux paths. Pipe the output, because Python fails
    # to start if its stdout is a Linux file.
    env -u SSL_CERT_FILE -u SSL_CERT_DIR -u PIP_CERT -u PIP_FIND_LINKS -u PYTHONDONTWRITEBYTECODE \
        PYTHONPATH="Z:${root//\//\\}" PYTHONPYCACHEPREFIX='C:\pycache' \
        TCL_LIBRARY='C:\Python\Library\lib\tcl8.6' wine "$@" </dev/null 2>&1 | cat
}

fail() {
    echo "$1" >&2
    exit 1
}

install_wine() {
    if [[ $(id -u) != 0 ]] || ! command -v apt-get >/dev/null; then
        fail 'Wine is missing. On Debian: apt install --no-install-recommends wine wine64'
    fi
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -qq -y -o DPkg::Lock::Timeout=300 \
        --no-install-recommends wine wine64 >/dev/null
}

install_python() {
    command -v micromamba >/dev/null ||
        fail 'micromamba is missing; it fetches Python for Windows. See mamba.readthedocs.io.'
    echo "Creating $home. This takes about two minutes."
    rm -rf "$WINEPREFIX" "$home/installed"
    mkdir -p "$WINEPREFIX"
    {
        wine wineboot --init &&
            wine winecfg -v win10 &&
            wine reg add 'HKCU\Software\Wine\Drivers' /v Graphics /d null /f && # needs no screen
            wine reg add 'HKLM\System\CurrentControlSet\Control' /v ServicesPipeTimeout \
                /d 120000 /f && # a service otherwise has 10 s for its imports
            wineserver --wait
    } </dev/null >"$home/log" 2>&1 || fail "Wine did not start: see $home/log"
    # conda-forge has no Python 3.15 for Windows, and Wine 8 needs old wheels (see wine.in).
    # micromamba writes the prefix into _tkinter.pyd, and a long one breaks that file.
    micromamba create --yes --quiet --prefix "$python" --platform win-64 \
        --relocate-prefix /Python --override-channels --channel conda-forge python=3.11
    # micromamba lays out some packages for Linux, and lib would hide Lib.
    rm -rf "${python:?}/lib" "${python:?}/bin"
    touch "$home/created"
}

install_packages() {
    rm -rf "$packages" "$installed"
    [[ -n ${WINE_BASE_PYTHON:-} ]] || (run 'C:\Python\python.exe' -m venv --without-pip 'C:\venv')
    "${PYTHON:-python3}" -m pip install --no-input --disable-pip-version-check -qq --no-compile \
        --platform win_amd64 --python-version 3.11 --only-binary :all: --no-deps \
        --target "$packages" --require-hashes -r "$root/requirements/wine.txt"
    (cd "$root" && run python -m pip --isolated install -qq --no-index --no-deps \
        --no-build-isolation --editable .)
    requirements_checksum >"$installed"
}

install_qt() {
    "${PYTHON:-python3}" -m pip install --no-input --disable-pip-version-check -qq --no-compile \
        --platform win_amd64 --python-version 3.11 --only-binary :all: --no-deps \
        --target "$packages" --require-hashes -r "$root/requirements/wine-qt.txt"
}

# Wine reads these settings at startup, so this restarts it, killing all of its programs.
set_screen() {
    local fonts='HKLM\Software\Microsoft\Windows NT\CurrentVersion\FontSubstitutes'
    wineserver --kill || true # fails if it is not running
    wine reg add 'HKCU\Software\Wine\Drivers' /v Graphics /d x11,null /f
    # The virtual screen has no window manager to assign the keyboard focus.
    wine reg add 'HKCU\Software\Wine\X11 Driver' /v Managed /d N /f
    wine reg add 'HKCU\Control Panel\Desktop' /v LogPixels /t REG_DWORD /d "${WINE_DPI:-96}" /f
    # Without the Windows fonts, Qt would fall back to a serif font.
    wine reg add "$fonts" /v 'MS Shell Dlg 2' /d 'DejaVu Sans' /f
    wine reg add 'HKCU\Software\Wine\Fonts\Replacements' /v Tahoma /d 'DejaVu Sans' /f
    wineserver --kill || true
    wineserver --wait
} </dev/null >/dev/null 2>&1

requirements_checksum() {
    cat "$root/requirements/wine.txt" "$root/pyproject.toml" | cksum
}

if [[ ${1:?Expected setup, screen, or a program to run} == setup ]]; then
    command -v wine >/dev/null || install_wine
    [[ -e $home/created ]] || install_python
    requirements_checksum | cmp --silent - "$installed" || install_packages
    [[ ${2:-} != qt || -e $packages/PySide6 ]] || install_qt
elif [[ $1 == screen ]]; then
    set_screen
else
    [[ -e $installed ]] || fail "Run this first: $0 setup"
    run "$@"
fi
