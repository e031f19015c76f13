#!/bin/sh
# Package dist/sketch as Sketch.msi, with wixl and msitools. Usage: sh build-msi.sh VERSION
set -eu
version=${1:?Expected a version, such as 1.0.0}
test -d dist/sketch/_internal || { echo 'Run PyInstaller first: dist/sketch is missing.' >&2; exit 1; }

find dist/sketch/_internal -type f | sort | wixl-heat --win64 --prefix dist/sketch/ \
    --var var.Dist --directory-ref INSTALLDIR --component-group Libraries >libraries.wxs
wixl --arch x64 -D Version="$version" -D Dist=dist/sketch -D Win64=yes \
    --output Sketch.msi sketch.wxs libraries.wxs

# Sets [SourceDir]. A repair must not need that directory, which may have been deleted by then.
msibuild Sketch.msi -q "INSERT INTO InstallExecuteSequence (Action, Condition, Sequence)
    VALUES ('ResolveSource', 'NOT Installed', 850)"
# An installation that is elevated later can lose the properties that are not listed here.
msibuild Sketch.msi -q "UPDATE Property SET Value = 'OLDER;NEWER;SERVERNAME;TLS;CAFILE;PROXY'
    WHERE Property = 'SecureCustomProperties'"
