"""Heuristics that tell license settings from those of other applications, for `classify`.

A "service" is a database or mail server.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cached_property

from palclient.formats.access_key import INI_KEY
from palclient.formats.ini import INI_NAMES, OVERRIDDEN_SETTINGS_KEY, SITE_SETTINGS_KEY, IniDocument
from palclient.text.lexical import LINE_END, QUOTES, WHITESPACE

Settings = Mapping[str, str]
"""The values of a section, with keys reduced to lowercase letters and digits."""

_DATABASES = "sql|odbc|jdbc|oledb|postgres|oracle|sybase|mariadb|freetds|firebird|informix|mongo"
_DATABASE_PORTS = "1433|1521|3050|3306|5432|6379"
_MAIL_PORTS = "25|110|143|465|587|993|995"

# ------------------------------------------------------------------------------------------- files

_PALCLIENT_FILES = frozenset(name.lower() for name in INI_NAMES)
_PALCLIENT_KEYS = (INI_KEY, SITE_SETTINGS_KEY, OVERRIDDEN_SETTINGS_KEY)
_THIRD_PARTY_FILE = re.compile(
    r"(?i)\.?(?:i?odbc(?:inst|[-_. ].*)?|php[0-9]*(?:[-_. ].*)?|my|mysql|sql|freetds|pgbouncer"
    r"|db2cli|dbxconnections|fdconnectiondefs|sendmail|hmailserver)\.ini"
)


class LazyIniFile:
    """A file's name and content. The content is parsed once, and only if a rule needs it."""

    def __init__(self, name: str, document: IniDocument) -> None:
        self.name = name
        self._document = document

    @cached_property
    def is_palclient_file(self) -> bool:
        """Whether the file has one of palclient's default names or ``LICENSE_*`` keys."""
        return self.name.lower() in _PALCLIENT_FILES or any(
            map(self._document.entries, _PALCLIENT_KEYS)
        )

    @property
    def has_third_party_name(self) -> bool:
        """Whether the file's name belongs to another application, such as ``odbc.ini``."""
        return bool(_THIRD_PARTY_FILE.fullmatch(self.name))

    @cached_property
    def sections(self) -> dict[str, dict[str, str]]:
        """The settings of each section, with keys reduced to lowercase letters and digits."""
        sections: dict[str, dict[str, str]] = {}
        settings: dict[str, str] = {}
        for text in LINE_END.split(self._document.text):
            line = text.strip(WHITESPACE)
            if line.startswith("[") and "]" in line:
                name = self._document.readable(line[1 : line.rindex("]")].strip(WHITESPACE))
                settings = sections.setdefault(name, {})
            elif line[:1].isalpha() and "=" in line:
                key, _, value = line.partition("=")
                normalized_key = re.sub(r"[\W_]", "", key.lower())
                settings.setdefault(normalized_key, value.strip(WHITESPACE + QUOTES))
        return sections


# ------------------------------------------------------------------------- file and section names

_WORD = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+|[0-9]+")
_LICENSE_NAME = re.compile(r"(?i)li[csz]en[csz\xe7]|flex[ _-]?(?:lm|net)|lmgrd|palisade|palclient")
# A section name must end with the service, or continue with generic words only: [SalesDB] and
# [SMTP Settings] are unrelated, but [MailMerge] and [SQLStudio] may be licensed applications.
_SERVICE_SECTION = re.compile(
    r"\b(?:licen[cs]e)?"
    rf"(?:(?:my|ms|pg|postgre)?(?:{_DATABASES})|mysqld|data ?bases?|data ?sources?|datenbank|db"
    r"|dbms|dsn|redis|(?:e|send)?mail(?:er)?|smtps?|imaps?|pop 3|^(?:ms ?|microsoft )?exchange)"
    r"(?: ?(?:server|host|setting|setup|option|config|configuration|conn|connection|param|parameter"
    r"|info|account|relay|function|login|auth|in|out|incoming|outgoing|db|main|primary|replica|prod"
    r"|production|test|dev|credential|detail|properties|access|string|gateway|service|delivery"
    r"|notification|alert|[0-9](?: [cgi])?)s?){0,6}$"  # [Oracle11g]
)


def mentions_license(name: str) -> bool:
    """Return whether a file or section name mentions a license or a license manager."""
    return bool(_LICENSE_NAME.search(name)) or "lic" in _split_words(name)


def is_service_section(name: str) -> bool:
    """Return whether a section's name says that it configures a service."""
    parts = re.split(r'[.:/\\"]', name)  # [database.sales], [db "sales"]
    return any(_SERVICE_SECTION.search(" ".join(_split_words(part))) for part in parts)


def is_license_section(name: str) -> bool:
    """Return True for names such as [License], but not for [LicenseDB]."""
    return mentions_license(name) and not is_service_section(name)


def _split_words(name: str) -> list[str]:
    return [word.lower() for word in _WORD.findall(name)]


# -------------------------------------------------------------------------------------------- keys

# An application's own Driver=OpenGL says nothing about its SERVERNAME.
_DATABASE_SETTING = re.compile(
    rf"(?i)(?:driver|driverid|drivername|provider)=.*(?:{_DATABASES}|db2)"
    r"|(?:dsn|dbms|trustedconnection|integratedsecurity|tdsversion|tnsname|oraclesid|oraclehome)="
    r"|(?:db|database|sql)(?:port|user|username|password|auth)="
    rf"|(?:server)?port=(?:{_DATABASE_PORTS})$"
)
_MAIL_SETTING = re.compile(
    r"(?i)(?:mailfrom|fromaddress|starttls)="
    r"|(?:from|sender)(?:address|email)?=.*@"
    r"|(?:smtp|imap|pop3|mail)(?:port|user|username|password|auth)="
    rf"|(?:server)?port=(?:{_MAIL_PORTS})$"
)
# Next to a key such as DbHost or SmtpServer, SERVERNAME does not name that service's server. It may
# still name the other's: a database application often has an SmtpServer in the same section.
_DATABASE_HOST_KEY = re.compile(r"(?:db|database|sql)(?:host|server)(?:name)?")
_MAIL_HOST_KEY = re.compile(r"(?:smtp|imap|pop3|mail)(?:host|server)(?:name)?")
_CONNECTION_KEYS = frozenset({"driver", "database", "uid", "pwd"})
_LOGIN_KEYS = frozenset({"user", "username", "userid", "uid", "password", "pwd"})
_DATABASE_KEYS = ("database", "databasename", "db", "dbname", "initialcatalog")


def has_service_keys(settings: Settings) -> bool:
    """Return whether a section has the keys of a connection to a service."""
    return _has_database_keys(settings) or _has_mail_keys(settings)


def has_full_connection(settings: Settings) -> bool:
    """Return whether several keys describe one service, unlike a lone ``DSN`` or ``MailFrom``."""
    login_keys = _LOGIN_KEYS.intersection(settings)
    if _has_mail_keys(settings) and len(login_keys | _find_keys(settings, _MAIL_SETTING)) > 1:
        return True
    if not _has_database_keys(settings):
        return False
    keys = login_keys | _find_keys(settings, _DATABASE_SETTING) | (settings.keys() & {"sid"})
    key_count = len(keys) + int(mentions_database(settings))
    return key_count > 1 or len(_CONNECTION_KEYS.intersection(settings)) > 1


def _find_keys(settings: Settings, pattern: re.Pattern[str]) -> set[str]:
    return {key for key, value in settings.items() if pattern.match(f"{key}={value}")}


def _has_database_keys(settings: Settings) -> bool:
    """Return whether an INI section's keys suggest that its SERVERNAME is a database server."""
    if any(map(_DATABASE_HOST_KEY.fullmatch, settings)):
        return False  # Another key, such as DbHost, already names the database server.
    if len(_CONNECTION_KEYS.intersection(settings)) > 1:
        return True
    has_login = not _LOGIN_KEYS.isdisjoint(settings)
    if has_login and (mentions_database(settings) or "sid" in settings):  # an Oracle SID
        return True
    return bool(_find_keys(settings, _DATABASE_SETTING))


def _has_mail_keys(settings: Settings) -> bool:
    if any(map(_MAIL_HOST_KEY.fullmatch, settings)):
        return False
    return bool(_find_keys(settings, _MAIL_SETTING))


def mentions_database(settings: Settings) -> bool:
    """Return whether a section names a database on a server; ``Database=tools.db`` is a file."""
    values = (settings.get(key, "") for key in _DATABASE_KEYS)
    has_name = any(value and not re.search(r"[/\\]|\.\w", value) for value in values)
    return has_name and not any(map(_DATABASE_HOST_KEY.fullmatch, settings))


# ------------------------------------------------------------------------------------------ values

# These also match in a malformed list, but not in user@host.
_PORT_AT_HOST = re.compile(r"""(?:^|[\s,;:"'])[0-9]{1,6}@""")
_AT_HOST = re.compile(r"""(?:^|[\s,;:"'])@[\w\[]""")
_URL = re.compile(r"(?i)[a-z][a-z0-9+:]{1,30}://")
_PATH = re.compile(r"(?i)\\\\|/|[a-z]:[\\/]")
_SERVICE_ADDRESS = re.compile(
    r"(?i)(?:[\w.-]+|\(local(?:db)?\))\\[\w$-]+(?:, *[0-9]+)?"  # an instance of SQL Server
    r"|\(local\)|(?:tcp|np|lpc|jdbc):\D.*|\(description *=.*"
    rf"|[\w.-]+[:,] *(?:{_DATABASE_PORTS}|{_MAIL_PORTS})(?:[/:].*)?"
    r"|(?:postgres|postgresql|mysql|mssql|mongodb|redis|smtps?|imaps?)://.*"
)
_HOST = re.compile(r"(?![0-9]+$)(?:[\w.-]+|\[[0-9A-Fa-f:.]+\])(?::[0-9]+)?")
_COMMENT = re.compile(r"\s(?:#(?![0-9])|//|\()")
_PLACEHOLDER = re.compile(
    r"(?i)^(?:<.*>|\[[^\]]*\]|\{.*\}|%.*%|\$[{(].*)$|licen[cs]e"
    r"|\b(?:your|here|(?:change|replace) (?:me|this)|to ?do|tbd|not (?:set|configured)"
    r"|(?:server|host) (?:name|address))\b"
)
# A capitalized word, a common English word, or punctuation.
_PROSE = re.compile(r"\b[A-Z][a-z]+\b(?![.-]\w)|(?i:\b(?:my|the|our|of|server)\b(?![.-]\w))|[!?']")


def has_port_at_host(value: str) -> bool:
    """Return whether a value contains ``port@host``, other than as the password in a URL."""
    if scheme := _URL.match(value):
        return bool(_PORT_AT_HOST.match(value[scheme.end() :]))
    return bool(_PORT_AT_HOST.search(value))


def has_at_host(value: str) -> bool:
    """Return whether a value contains ``@host``."""
    return bool(_AT_HOST.search(value)) and not _URL.match(value)


def is_service_address(value: str) -> bool:
    r"""Return True for values such as ``SQL01\EXPRESS`` and ``mx1:25``."""
    return bool(_SERVICE_ADDRESS.fullmatch(value))


def is_url_or_path(value: str) -> bool:
    """Return whether a value is a URL, a UNC path or an absolute path."""
    return bool(_URL.match(value) or _PATH.match(value))


def lists_three_hosts(value: str) -> bool:
    """Return whether a value lists three hosts, even with the wrong separators."""
    text = _strip_comment(value)
    return _is_three_hosts(text) or _is_three_hosts(text.partition(";")[0])  # without a comment


def _is_three_hosts(text: str) -> bool:
    words = _split_list(text)
    if len(words) != 3 or not all(map(_HOST.fullmatch, words)):
        return False
    # Any three words are valid host names, so spaces alone do not make a list.
    return len(re.findall(r"[^,;|]+", text)) >= 3 or _are_mostly_hosts(words)


def looks_like_prose(value: str) -> bool:
    """Return whether a value is prose, rather than a placeholder or a mistyped list of hosts."""
    text = _strip_comment(value).partition(";")[0]
    if not re.search(r"[^\s,;|]\s+[^\s,;|]", text) or _PLACEHOLDER.search(text):
        return False
    words = [word for word in _split_list(text) if not re.fullmatch(r"[0-9]{5}", word)]  # a port
    is_prose = bool(_PROSE.search(text)) or len(words) > 3
    return len(words) > 1 and is_prose and not _are_mostly_hosts(words)


def _strip_comment(value: str) -> str:
    return _COMMENT.split(value, maxsplit=1)[0]


def _split_list(text: str) -> list[str]:
    return re.findall(r"[^\s,;|]+", text)


def _are_mostly_hosts(words: list[str]) -> bool:
    """Return whether most words have a digit or punctuation that is typical of host names."""
    hosts = [word for word in words if _HOST.fullmatch(word) and not word.isalpha()]
    return 2 * len(hosts) > len(words)
