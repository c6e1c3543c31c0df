"""Splits a file of JSON into *documents*, in bounded memory: its objects, whether they follow each other or are the items of arrays.

The parser of `json` finds the end of each one. Invalid JSON ends the file, because the text behind it may be the inside of a state.
"""

import json
import re
from collections.abc import Iterator
from typing import NamedTuple, TextIO

from quorate.durable.entities.lines import TOO_LONG
from quorate.durable.entities.tags import TOO_DEEP

HELD_CHARACTERS = 32 * 1024 * 1024  # of one document, with its indentation
READ_CHARACTERS = 64 * 1024
NOT_UTF_8 = "it is not UTF-8, but in another encoding. Save the file as UTF-8"

_SPACE = re.compile(r"[ \t\n\ufeff]*")  # files that were joined have several byte order marks
_NOT_TEXT = re.compile(r"[\0\udc80-\udcff]")
_PARSER = json.JSONDecoder(parse_int=str, parse_float=str)  # the caller checks the numbers


class Document(NamedTuple):
    """With a `problem`, it has no text, and is the last one."""

    place: str
    text: str
    problem: str = ""


class _Unreadable(Exception):
    """The file cannot be read any further."""


class Documents:
    """Those of one file, which was opened with `errors="surrogateescape"`."""

    def __init__(self, file: TextIO) -> None:
        self._file = file
        self._text, self._at = "", 0
        self._line, self._column = 1, 1  # those of `_at`
        self._place = ""  # of the first document that was not passed on

    def __iter__(self) -> Iterator[Document]:
        try:
            while first := self._next():
                self._place = f"line {self._line}"
                if first == "[":
                    yield from self._items()
                else:
                    yield self._single()
        except _Unreadable as error:
            yield Document(self._place, "", f"{error}. Nothing from here on is imported")

    # A surplus brace ends an object early. It may be valid then, and only the text after it shows that it lacks fields.

    def _single(self) -> Document:
        text, last_line = self._object(), self._line
        following = self._next()
        if following not in ("{", "[", "") and (self._line == last_line or following in ',}]"'):
            raise self._invalid("more text follows the end of the object")
        return Document(self._place, text)

    def _items(self) -> Iterator[Document]:
        self._pass(self._at + 1)
        number = 0
        while self._next() != "]":
            number += 1
            self._place = f"line {self._line}, item {number}"
            text = self._object()
            if self._next() == ",":
                self._pass(self._at + 1)
                expected = "{"
            else:
                expected = "]"
            if self._next() != expected:
                raise self._invalid('expecting another object, or the "]" of the array')
            yield Document(self._place, text)
        self._pass(self._at + 1)

    def _object(self) -> str:
        if self._next() != "{":
            raise self._invalid("expecting an object")
        while True:
            try:
                return self._pass(_PARSER.raw_decode(self._text, self._at)[1])
            except RecursionError:
                raise _Unreadable(TOO_DEEP) from None
            except json.JSONDecodeError as error:
                # No token spans lines. So more text can only help if the error is in the last line.
                if self._text.find("\n", error.pos) >= 0 or not self._read():
                    self._pass(error.pos)
                    raise self._invalid(error.msg) from None

    def _invalid(self, cause: str) -> _Unreadable:
        if _NOT_TEXT.search(self._text, self._at, self._at + 2):
            return _Unreadable(NOT_UTF_8)
        if not self._text[self._at :]:
            cause = "the file ends there, so it may be cut short"
        return _Unreadable(f"invalid JSON in line {self._line}, column {self._column}: {cause}")

    def _next(self) -> str:
        """Pass white space, and return the next character, or "" at the end of the file."""
        while True:
            if space := _SPACE.match(self._text, self._at):
                self._pass(space.end())
            if self._at < len(self._text) or not self._read():
                return self._text[self._at : self._at + 1]

    def _pass(self, end: int) -> str:
        """Returns the text up to there."""
        text, self._at = self._text[self._at : end], end
        if lines := text.count("\n"):
            self._line, self._column = self._line + lines, len(text) - text.rindex("\n")
        else:
            self._column += len(text)
        return text

    def _read(self) -> bool:
        """Double the text that is held. Returns False at the end of the file."""
        held = len(self._text) - self._at
        if held >= HELD_CHARACTERS:
            raise _Unreadable(TOO_LONG)
        if more := self._file.read(min(max(held, READ_CHARACTERS), HELD_CHARACTERS - held)):
            self._text, self._at = self._text[self._at :] + more, 0
        return bool(more)
