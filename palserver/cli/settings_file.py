"""Read and write the file of ``--config``. Its keys are the long flags of a parser.

``configparser`` does not tell the line of a key, and knows no repeated ones.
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

_FILE = FileFormatSpec(content="settings", limit_bytes=1 << 20, error=ConfigError, save_as="UTF-8")
_SWITCH = dict.fromkeys(["yes", "true", "on", "1"], True)
_SWITCH |= dict.fromkeys(["no", "false", "off", "0"], False)
_FORM = "Write one setting on each line, such as: ttl = 120"
_HEAD = """\
# palserver settings. Each key is a `palserver run` flag, and paths are relative to this file.
# Uncomment a line to set it. Then validate this file with `palserver check --config`, and apply it
# with `palserver reread`, which lists any settings that require a restart.
"""

_match_section = re.compile(r"\[(.*?)\]\s*(?:[#;].*)?").fullmatch
_match_setting = re.compile(r"(?:--)?([A-Za-z][\w-]{0,30})\s*(?:=|:(?=\s))\s*(.*)").fullmatch
_match_quoted = re.compile(r"""(?:"(.*?)"|'(.*?)'|“(.*?)”)(?:\s+[#;].*)?""").fullmatch


class _Entry(NamedTuple):
    line: int
    key: str
    text: str


def get_actions_by_key(parser: argparse.ArgumentParser) -> dict[str, argparse.Action]:
    """Return the flags that a file can set, by their keys."""
    # Argparse has no public way to list what a parser accepts.
    actions = [each for each in parser._actions if each.dest not in {"help", "config"}]  # noqa: SLF001
    return {each.option_strings[-1].removeprefix("--"): each for each in actions}


def read(path: Path, parser: argparse.ArgumentParser) -> dict[str, Any]:
    """Return the values as the parser would store them. Blocks. Raises ConfigError."""
    actions, lines = get_actions_by_key(parser), dict[str, int]()
    values: dict[str, Any] = {}
    for line, key, text in _entries(path, actions):
        action = actions[key]
        try:
            value = _convert(action, text, path.parent)
        except (ValueError, argparse.ArgumentTypeError) as error:
            cause = f"cannot be {text!r}" if isinstance(error, ValueError) else error
            advice = "Correct the value, or put a # before the line."
            raise make_line_error(str(path), line, f"{key} {cause}", advice) from None
        if _is_list(action):
            value = [*values.get(action.dest, ()), *value]
        elif values.get(action.dest, value) != value:
            what = f"{key} takes one value, and line {lines[key]} has another"
            raise make_line_error(str(path), line, what, "Remove one of the two.")
        values[action.dest], lines[key] = value, line
    if values.get("with_etcd") and values.get("etcd"):
        line = max(lines["with-etcd"], lines["etcd"])
        raise make_line_error(
            str(path), line, "with-etcd and etcd exclude each other", "Remove one."
        )
    return values


def _entries(path: Path, actions: Mapping[str, argparse.Action]) -> Iterator[_Entry]:
    """Yield the values of the section. No error quotes a whole line, which may be a secret."""
    name, section, last, has_section = str(path), "", "", False
    lines = enumerate(_read_lines(path), start=1)
    for number, whole in [each for each in lines if re.match(r"\s*[^\s#;]", each[1])]:
        line = whole.strip()
        if found := _match_section(line):
            section, last = found[1].strip().lower(), ""
            has_section |= section == SECTION
            continue
        found = _match_setting(line)
        key = (found[1] if found else line.removeprefix("--")).lower().replace("_", "-")
        if section != SECTION:
            if key in actions:
                what = f"{key} is not in the section [{SECTION}]"
                raise make_line_error(name, number, what, f"Write the line [{SECTION}] above it.")
        elif key in actions and (found or actions[key].nargs == 0):
            last = key
            # A list may begin on the next line.
            if (text := _unquote(found[2]) if found else "yes") or not _is_list(actions[key]):
                yield _Entry(number, key, text)
        elif found:
            raise make_line_error(
                name, number, f"there is no setting {found[1]}", _suggest(key, actions)
            )
        elif last and _is_list(actions[last]) and whole[0].isspace():
            yield _Entry(number, last, _unquote(line))
        else:
            raise make_line_error(name, number, "this is neither KEY = VALUE nor a comment", _FORM)
    if not has_section:
        advice = "Check that this is the right file. `palserver init` writes one."
        raise ConfigError(f"{name} has no section [{SECTION}].", path=name, advice=advice)


def _suggest(key: str, keys: Iterable[str]) -> str:
    owner = "server|listen|bind|license|client|tcp|https?|tls"
    if re.fullmatch(rf"(?:(?:{owner})-?)?(?:port|host(?:name)?|address|ip)|bind", key):
        return (
            "The host and the port are on the SERVER line of the license, where they are not"
            " signed. To listen elsewhere, write: listen = HOST:PORT"
        )
    close = difflib.get_close_matches(key, list(keys), n=1)
    return f"Is {close[0]} meant?" if close else "See `palserver run --help`."


def _read_lines(path: Path) -> list[str]:
    raw = read_source(path, _FILE)[0]
    try:
        return split_text("".join(decode_chunks([raw], str(path), narrow=("UTF-8", "strict"))))
    except ConfigError:
        # Older editors of Windows save in its code page. Elsewhere a file's name is any bytes.
        narrow = ("mbcs", "replace") if os.name == "nt" else ("UTF-8", "surrogateescape")
        return split_text("".join(decode_chunks([raw], str(path), narrow=narrow)))


def _unquote(text: str) -> str:
    if found := _match_quoted(text):
        return "".join(filter(None, found.groups()))
    return re.split(r"(?:^|\s)[#;]", text, maxsplit=1)[0].strip()


def _is_list(action: argparse.Action) -> bool:
    return isinstance(action, argparse._AppendAction)  # noqa: SLF001


def _convert(action: argparse.Action, text: str, folder: Path) -> Any:
    if not text:
        raise argparse.ArgumentTypeError("has no value")
    if not text.replace("\t", " ").isprintable() and not re.search("[\udc80-\udcff\xa0]", text):
        raise argparse.ArgumentTypeError("has an invisible character")
    if action.nargs == 0:
        if text.lower() not in _SWITCH:
            raise argparse.ArgumentTypeError(f"must be yes or no, got {text!r}")
        return _SWITCH[text.lower()]
    if action.choices and text not in action.choices:
        raise argparse.ArgumentTypeError(f"must be {' or '.join(action.choices)}, got {text!r}")
    parse = action.type if callable(action.type) else str
    if action.metavar in FILE_METAVARS | DIRECTORY_METAVARS:
        if not os.path.lexists(folder / text):
            parse(text)  # it refuses an access key that stands in place of its file
        words = [str(folder / text)]
        register_safe_path(words[0])
    else:
        words = text.replace(",", " ").split() if _is_list(action) else [text]
    return list(map(parse, words)) if _is_list(action) else parse(words[0])


def render_template(parser: argparse.ArgumentParser, values: Mapping[str, str]) -> str:
    """Return a file with these values by their keys, and all other keys as comments."""
    lines = [_HEAD, f"[{SECTION}]"]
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
