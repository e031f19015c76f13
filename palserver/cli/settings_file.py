"""Read and generate the ``--config`` file, whose keys are an argument parser's long flags.

``configparser`` is not used because it reports no line numbers and does not allow repeated keys.
"""

from __future__ import annotations

import argparse
import difflib
import os
import re
import textwrap
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from palclient.errors import ConfigError
from palclient.flags import DIRECTORY_METAVARS, FILE_METAVARS
from palclient.secrecy import register_safe_path
from palclient.text.decoding import decode_chunks, make_line_error, split_text
from palclient.text.source import FileFormatSpec, read_source

SETTINGS_FILE = "palserver.ini"
SECTION = "palserver"

_FILE_FORMAT = FileFormatSpec(
    content="settings", limit_bytes=1 << 20, error=ConfigError, save_as="UTF-8"
)
_BOOLEANS = dict.fromkeys(["yes", "true", "on", "1"], True)
_BOOLEANS |= dict.fromkeys(["no", "false", "off", "0"], False)
_SYNTAX_ADVICE = "Write one setting per line, for example: ttl = 120"
_TEMPLATE_HEADER = """\
# palserver settings. Each key is a `palserver run` flag, and paths are relative to this file.
# Uncomment a line to set it. Then validate this file with `palserver check --config`, and apply it
# with `palserver reread`, which lists any settings that require a restart.
"""

_match_section = re.compile(r"\[(.*?)\]\s*(?:[#;].*)?").fullmatch
_match_setting = re.compile(r"(?:--)?([A-Za-z][\w-]{0,30})\s*(?:=|:(?=\s))\s*(.*)").fullmatch
_match_quoted = re.compile(r"""(?:"(.*?)"|'(.*?)'|“(.*?)”)(?:\s+[#;].*)?""").fullmatch


class _SettingLine(NamedTuple):
    line: int
    key: str
    text: str


def get_actions_by_key(parser: argparse.ArgumentParser) -> dict[str, argparse.Action]:
    """Map each valid settings key to the argparse action of its flag."""
    # Argparse has no public way to list what a parser accepts.
    actions = [action for action in parser._actions if action.dest not in {"help", "config"}]  # noqa: SLF001
    return {action.option_strings[-1].removeprefix("--"): action for action in actions}


def read(path: Path, parser: argparse.ArgumentParser) -> dict[str, Any]:
    """Parse a settings file into the values that the equivalent flags would produce.

    Blocks. Raises ConfigError, with the line number, for invalid or conflicting settings.
    """
    actions = get_actions_by_key(parser)
    line_by_key = dict[str, int]()
    values: dict[str, Any] = {}
    for line, key, text in _parse_lines(path, actions):
        action = actions[key]
        try:
            value = _parse_value(action, text, path.parent)
        except (ValueError, argparse.ArgumentTypeError) as error:
            cause = f"cannot be {text!r}" if isinstance(error, ValueError) else error
            advice = "Correct the value, or comment out the line with #."
            raise make_line_error(str(path), line, f"{key} {cause}", advice) from None
        if _is_repeatable(action):
            value = [*values.get(action.dest, ()), *value]
        elif values.get(action.dest, value) != value:
            message = f"{key} is already set to a different value on line {line_by_key[key]}"
            raise make_line_error(str(path), line, message, "Remove one of the two.")
        values[action.dest] = value
        line_by_key[key] = line
    if values.get("with_etcd") and values.get("etcd"):
        line = max(line_by_key["with-etcd"], line_by_key["etcd"])
        raise make_line_error(
            str(path), line, "with-etcd and etcd are mutually exclusive", "Remove one."
        )
    return values


def _parse_lines(path: Path, actions: Mapping[str, argparse.Action]) -> Iterator[_SettingLine]:
    """Yield the values of the section. No error quotes a whole line, which may be a secret."""
    name, section, last, has_section = str(path), "", "", False
    lines = enumerate(_read_lines(path), start=1)
    for number, whole in [each for each in lines if re.match(r"\s*[^\s#;]", each[1])]:
        line = whole.strip()
        if match := _match_section(line):
            section, last = match[1].strip().lower(), ""
            has_section |= section == SECTION
            continue
        match = _match_setting(line)
        key = (match[1] if match else line.removeprefix("--")).lower().replace("_", "-")
        if section != SECTION:
            if key in actions:
                message = f"{key} is not in the section [{SECTION}]"
                raise make_line_error(
                    name, number, message, f"Write the line [{SECTION}] above it."
                )
        elif key in actions and (match or actions[key].nargs == 0):
            last = key
            # A list may begin on the next line.
            if (text := _unquote(match[2]) if match else "yes") or not _is_repeatable(actions[key]):
                yield _SettingLine(number, key, text)
        elif match:
            raise make_line_error(
                name,
                number,
                f"there is no setting {match[1]}",
                _advise_on_unknown_key(key, actions),
            )
        elif last and _is_repeatable(actions[last]) and whole[0].isspace():
            yield _SettingLine(number, last, _unquote(line))
        else:
            raise make_line_error(
                name, number, "this is neither KEY = VALUE nor a comment", _SYNTAX_ADVICE
            )
    if not has_section:
        advice = "Check that this is the right file. `palserver init` writes one."
        raise ConfigError(f"{name} has no section [{SECTION}].", path=name, advice=advice)


def _advise_on_unknown_key(key: str, keys: Iterable[str]) -> str:
    """Suggest a similar key or, for keys like ``server-port``, explain how to set the address."""
    prefixes = "server|listen|bind|license|client|tcp|https?|tls"
    if re.fullmatch(rf"(?:(?:{prefixes})-?)?(?:port|host(?:name)?|address|ip)|bind", key):
        return (
            "Set the host and port on the license's SERVER line, where they are not covered by"
            " the signature. To listen on a different address, add: listen = HOST:PORT"
        )
    similar = difflib.get_close_matches(key, list(keys), n=1)
    return f"Did you mean {similar[0]}?" if similar else "See `palserver run --help`."


def _read_lines(path: Path) -> list[str]:
    raw = read_source(path, _FILE_FORMAT)[0]
    try:
        return split_text("".join(decode_chunks([raw], str(path), narrow=("UTF-8", "strict"))))
    except ConfigError:
        # Older Windows editors use the ANSI code page. On POSIX, paths can contain any bytes.
        fallback = ("mbcs", "replace") if os.name == "nt" else ("UTF-8", "surrogateescape")
        return split_text("".join(decode_chunks([raw], str(path), narrow=fallback)))


def _unquote(text: str) -> str:
    """Strip the surrounding quotes and any trailing comment from a value."""
    if match := _match_quoted(text):
        return "".join(filter(None, match.groups()))
    return re.split(r"(?:^|\s)[#;]", text, maxsplit=1)[0].strip()


def _is_repeatable(action: argparse.Action) -> bool:
    return isinstance(action, argparse._AppendAction)  # noqa: SLF001


def _parse_value(action: argparse.Action, text: str, base_dir: Path) -> Any:
    if not text:
        raise argparse.ArgumentTypeError("has no value")
    if not text.replace("\t", " ").isprintable() and not re.search("[\udc80-\udcff\xa0]", text):
        raise argparse.ArgumentTypeError("has an invisible character")
    if action.nargs == 0:
        if text.lower() not in _BOOLEANS:
            raise argparse.ArgumentTypeError(f"must be yes or no, got {text!r}")
        return _BOOLEANS[text.lower()]
    if action.choices and text not in action.choices:
        raise argparse.ArgumentTypeError(f"must be {' or '.join(action.choices)}, got {text!r}")
    parse = action.type if callable(action.type) else str
    if action.metavar in FILE_METAVARS | DIRECTORY_METAVARS:
        if not os.path.lexists(base_dir / text):
            parse(text)  # it refuses an access key that stands in place of its file
        words = [str(base_dir / text)]
        register_safe_path(words[0])
    else:
        words = text.replace(",", " ").split() if _is_repeatable(action) else [text]
    return list(map(parse, words)) if _is_repeatable(action) else parse(words[0])


def render_template(parser: argparse.ArgumentParser, values: Mapping[str, str]) -> str:
    """Return a file with these values by their keys, and all other keys as comments."""
    lines = [_TEMPLATE_HEADER, f"[{SECTION}]"]
    for key, action in get_actions_by_key(parser).items():
        if action.help != argparse.SUPPRESS:
            meaning = (action.help or "") % vars(action)
            if action.dest == "state_dir":  # its help has the default of this user, not the service
                meaning = meaning.partition(" (default")[0]
            sample = (
                "yes" if action.nargs == 0 else action.metavar or next(iter(action.choices or "X"))
            )
            comment = textwrap.wrap(meaning[0].upper() + meaning[1:] + ".", 96)
            setting = f"{key} = {values[key]}" if key in values else f"#{key} = {sample}"
            lines += ["", *(f"# {each}" for each in comment), setting]
    return "\n".join([*lines, ""])
