"""Detect options that are hidden inside another line because line breaks were lost.

Email clients and web forms can remove line breaks. For most lines, the parser then reports an
error. But a comment accepts any text and a GROUP line accepts any members, so options appended to
them would be silently ignored.

A single option directly after ``#`` is treated as an ordinary comment.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from palclient.licenses.file.lexer import split_lines
from palclient.licenses.options.name_forms import GROUP_TYPES
from palclient.text.diagnostics import Token

# Commas are excluded because they suggest a sentence about the options. The length limits keep the
# search fast in a large file without whitespace.
_WORD = r'(?:"[^"]{0,200}"|[^\s,#]{1,200}?)'
# A number may be followed by the remains of a line break, such as ``^M`` or ``<br>``.
_NUMBER = r"[0-9]{1,10}[^\s,#]{0,8}?"

# With their arguments, these keywords can be ordinary English: "do not include any user here".
_AMBIGUOUS_KEYWORDS = frozenset({"INCLUDE", "EXCLUDE", "RESERVE", "MAX", "LINGER", "TIMEOUT"})
_AMBIGUOUS_KEYWORDS |= {"DEBUGLOG", "REPORTLOG"}
_search_identifier = re.compile(r"[A-Z]{2}|[A-Za-z][0-9_]").search


class _EmbeddedOption(NamedTuple):
    """An option with its arguments, such as ``MAX 2 DRAW USER ann``, found anywhere in a line.

    ``preceding_text`` is the text since the previous option, or since the start of the line.
    """

    keyword: str
    column: int
    preceding_text: str
    arguments: Sequence[str]

    @property
    def may_be_prose(self) -> bool:
        """Whether the matched text is probably English in a comment, rather than a real option.

        Keywords may be lowercase, so "include any user here" parses as an INCLUDE option. A
        lowercase match counts as real only if it has an identifier such as ``DRAW`` or ``f1``, or
        names a group that the same line has already mentioned.
        """
        if self.keyword.isupper() or self.keyword.upper() not in _AMBIGUOUS_KEYWORDS:
            return False
        # Ignore the last argument, since a sentence can also end with a name.
        has_identifier = any(map(_search_identifier, self.arguments[:-1]))
        refers_to_group = f"group {self.arguments[-1]} " in self.preceding_text
        return not has_identifier and not refers_to_group


class JoinedLineDetector:
    """Finds options that have no effect because the line break before them is missing.

    An option can end up inside the preceding comment or GROUP line, for example when a file is
    pasted. In ``# limits MAX 2 DRAW USER ann``, the MAX rule is silently ignored.

    Args:
        syntax: The arguments of each keyword, such as ``{"LINGER": "FEATURE SECONDS"}``.
        types: The valid values of the TYPE argument, such as USER and HOST.
        numeric_fields: The arguments that must be numbers, such as SECONDS.
    """

    def __init__(
        self, syntax: Mapping[str, str], types: Iterable[str], numeric_fields: Iterable[str]
    ) -> None:
        """Build the patterns that find where options begin and end in text without line breaks.

        ``syntax`` maps each option keyword to its argument names, and ``types`` lists the values of
        the TYPE argument, such as USER and HOST.
        """
        keywords = "|".join(syntax)
        # A lost break can glue a keyword to the previous word: "USER bob" + "MAX 2" = "bobMAX 2".
        # Uppercase keywords therefore match mid-word, and others only at the start of a word.
        keyword_pattern = rf"(?:{keywords}|\b(?i:{keywords}))(?=\s)"
        self._search_keyword = re.compile(keyword_pattern).search
        # A BOM after a comment's text or a divider starts a file that was appended to it.
        # The text may end in a frame, as in "### End ###", but a single # disables the option.
        comment_end = r"(?:[^#\s\ufeff](?:[ \t]*+###?)?|####)"
        appended_pattern = rf"{comment_end}[ \t]*\ufeff((?i:{keywords}))\s"
        self._search_appended_option = re.compile(appended_pattern).search
        self._syntax = syntax
        self._field_patterns = dict.fromkeys(numeric_fields, _NUMBER)
        self._field_patterns["TYPE"] = f"(?i:{'|'.join(types)})"
        # An option ends at a comment, at the end of the text, or at the next keyword.
        self._option_end_pattern = rf"(?=[\s;]*+(?:#|\Z|{keyword_pattern}))"

    def find(self, text: str) -> Iterator[Token]:
        """Yield the keyword of the first option hidden in each comment or GROUP line.

        This happens when a line break is lost, as in ``GROUP staff ann MAX 2 DRAW USER ann``.
        """
        lines = split_lines(text)
        is_only_line = sum(bool(line.strip()) for line in lines) == 1
        for number, line in enumerate(lines, start=1):
            if "#" in line or line.lstrip().upper().startswith(GROUP_TYPES):
                options = list(self._iter_options(line))
                if option := _find_hidden_option(options, is_only_line=is_only_line):
                    yield Token(text=option.keyword, line=number, column=option.column)
                elif match := self._search_appended_option(line):
                    yield Token(text=match[1], line=number, column=match.start(1) + 1)

    def _iter_options(self, line: str) -> Iterator[_EmbeddedOption]:
        """Yield each complete option, such as ``MAX 2 DRAW USER ann``, anywhere in ``line``.

        An option must be followed by another option, a ``#`` or the end of the line. Otherwise it
        is probably part of a sentence in a comment.
        """
        position = 0
        previous_option_end = 0
        while keyword_match := self._search_keyword(line, position):
            keyword = keyword_match[0]
            position = keyword_match.end()
            # Lowercase "group" is too common in prose, and any words could be its members.
            if keyword.upper() in GROUP_TYPES and not keyword.isupper():
                continue
            arguments_pattern = self._build_arguments_pattern(keyword.upper())
            end_pattern = r"\s" if keyword in GROUP_TYPES else self._option_end_pattern
            if option_match := re.compile(arguments_pattern + end_pattern).match(line, position):
                preceding_text = line[previous_option_end : keyword_match.start()].strip()
                column = keyword_match.start() + 1
                yield _EmbeddedOption(keyword, column, preceding_text, option_match[0].split())
                position = option_match.end()
                previous_option_end = position
            elif prose_match := re.compile(arguments_pattern + r"[\s,]").match(line, position):
                # Skip the arguments, so that the type GROUP is not mistaken for a GROUP line.
                position = prose_match.end()

    def _build_arguments_pattern(self, keyword: str) -> str:
        """Return a regular expression for the required arguments of an option.

        For GROUP and HOST_GROUP, it matches the group's name but not its members.
        """
        required_fields = self._syntax[keyword].partition(" [")[0].split()
        pattern = ""
        for field in required_fields:
            if field.endswith("..."):  # A list of members.
                continue
            if "|" in field:  # A choice, such as ON|OFF.
                pattern += rf"\s++(?i:{field})"
            else:
                pattern += r"\s++" + self._field_patterns.get(field, _WORD)
        return pattern


def _find_hidden_option(
    options: Sequence[_EmbeddedOption], *, is_only_line: bool
) -> _EmbeddedOption | None:
    """Return the first option that a lost line break has merged into a comment or GROUP line.

    ``options`` are all options found in that line. Returns None if they look intentional, as in
    ``# Until June we had MAX 2 DRAW USER ann``. ``is_only_line`` is true for a one-line file.
    """
    # Group definitions alone restrict nobody, so no rule has been lost.
    if all(option.keyword in GROUP_TYPES for option in options):
        return None
    suspects = []
    for index, option in enumerate(options):
        starts_line = index == 0 and not option.preceding_text
        is_commented_out = option.preceding_text.endswith("#")
        if not starts_line and not is_commented_out:
            suspects.append(option)
    if not suspects:
        return None
    first = suspects[0]
    # Two options in a row, or several in one comment, are a sure sign of lost line breaks.
    follows_option = first is not options[0] and "#" not in first.preceding_text
    if follows_option or len(suspects) > 1:
        return first
    # A single mention is normal in a comment, unless the file would have no rules without it.
    is_example = first.preceding_text.endswith(":")  # "# Example: MAX 2 DRAW USER ann"
    if is_only_line and not first.may_be_prose and not is_example:
        return first
    return None
