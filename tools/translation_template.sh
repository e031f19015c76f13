#!/bin/sh
# Print the gettext template, which lists the strings passed to `mark` and `translate`.
set -eu
cd "$(dirname "$0")/.."
cat <<'HEADER'
# The texts of palclient's license dialog and of error.user_message.
# Keep each {name} as it is: palclient puts a value in its place.
msgid ""
msgstr ""
"Project-Id-Version: palclient\n"
"MIME-Version: 1.0\n"
"Content-Type: text/plain; charset=UTF-8\n"
"Content-Transfer-Encoding: 8bit\n"

HEADER
find palclient -name '*.py' | LC_ALL=C sort | xgettext --files-from=- --output=- --language=Python \
    --from-code=UTF-8 --keyword= --keyword=mark --keyword=translate --omit-header --no-wrap \
    --add-location=file
