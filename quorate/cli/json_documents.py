"""Splits a file of JSON into *documents*, in bounded memory: its objects, whether they follow each other or are the items of arrays.

A parser would read a whole array, and stop at the first error. So this module only follows strings and brackets, and the caller parses
each document. In valid JSON, line ends and indentation mean nothing.

They matter after damage, when the brackets cannot be trusted. The next document then begins at a line that starts with `{`, and is
indented no further than the damaged one.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TextIO

HELD_BYTES = 32 * 1024 * 1024  # of one document, with its indentation
DEPTH_LIMIT = 900  # every Python parses that, and the later ones much more
READ_CHARACTERS = 64 * 1024
_NEAR_BYTES = 256  # how far the reader looks back or ahead

_BOM = re.compile(rb"(?:\xef\xbb\xbf)?")  # files that were joined have several
_SPACE = re.compile(rb"\s*(?:\xef\xbb\xbf\s*)*")
_INDENT = re.compile(rb"[ \t]*")
_LINE = re.compile(rb"[^\n]*")
_PLAIN = re.compile(rb'(?:[^"{}\[\]\n]+|"[^"\\\n]*"){0,1000}')
_STRING = re.compile(rb'(?:[^"\\\n]+|\\.){0,1000}')
_SIMPLE_ITEM = re.compile(rb'(?:null|true|false|[-\d][-+.\deE]*|"[^"\n]*")(?=\s*[,\]])')


@dataclass(slots=True)
class Document:
    line: int
    column: int  # the number of characters before it in its line
    item: int  # its number in an array, or 0
    data: bytes | None = None  # None if it is over `HELD_BYTES`
    is_too_deep: bool = False
    problem: str = ""  # damage that `data` does not show
    skipped_to: str = ""  # the end of damage that may hide further documents


class _Window:
    """The text from the start of a document, as UTF-8. `line` and `column` are those of its first byte."""

    def __init__(self, file: TextIO) -> None:
        self._file = file
        self._data = bytearray()
        self._dropped = 0
        self._at = 0
        self.line = 1
        self.column = 0

    @property
    def position(self) -> int:
        return self._dropped + self._at

    def step(self, count: int = 1) -> None:
        self._at += count

    def skip(self, pattern: re.Pattern[bytes]) -> str:
        """Pass what matches, and return the next byte, or "" at the end of the file."""
        while True:
            if found := pattern.match(self._data, self._at):
                self._at = found.end()
            if self._at < len(self._data):
                return chr(self._data[self._at])
            if not self._read():
                return ""

    def ahead(self) -> bytes:
        while len(self._data) < self._at + _NEAR_BYTES and self._read():
            pass
        return bytes(self._data[self._at : self._at + _NEAR_BYTES])

    def previous(self) -> bytes:
        """The last byte that is no space, or b"" if none is near."""
        return bytes(self._data[max(0, self._at - _NEAR_BYTES) : self._at].rstrip()[-1:])

    def back_to(self, position: int) -> None:
        """Does nothing if that text is no longer held."""
        if position >= self._dropped:
            self._at = position - self._dropped

    def take(self) -> bytes | None:
        """Begin anew at the position. Returns the text before it, unless that was too long."""
        data = bytes(self._data[: self._at]) if self.position <= HELD_BYTES else None
        self._drop(self._at)
        self._dropped = 0
        return data

    def _drop(self, count: int) -> None:
        if line_start := self._data.rfind(b"\n", 0, count) + 1:
            self.line += self._data.count(b"\n", 0, count)
            self.column = 0
        self.column += len(self._data[line_start:count].decode("utf-8-sig", "ignore"))
        del self._data[:count]
        self._dropped += count
        self._at -= count

    def _read(self) -> bool:
        if self._at > HELD_BYTES + HELD_BYTES // 2:
            self._drop(HELD_BYTES // 4)
        text = self._file.readline(READ_CHARACTERS)
        self._data += text.encode(errors="surrogateescape")
        return bool(text)


class Documents:
    """Those of one file. All text besides spaces and the punctuation of arrays belongs to one of them."""

    def __init__(self, file: TextIO) -> None:
        self._text = _Window(file)
        self._arrays = 0  # that are open
        self._items = 0

    def __iter__(self) -> Iterator[Document]:
        text, is_whole = self._text, True
        while first := self._skip_separators():
            self._items += 1
            document = Document(text.line, text.column, self._items if self._arrays else 0)
            if first == "{":
                is_whole = self._skip_object(document)
            elif size := self._simple_item():
                is_whole = True
                text.step(size)
            else:
                is_whole = False
                self._skip_damage(document)
            document.data = text.take()
            is_whole = is_whole and self._ends_cleanly(document)
            if not is_whole:
                document.skipped_to = self._end_of_damage(document)
            yield document
        if self._arrays and is_whole:
            last = text.line - (text.column == 0)
            yield Document(last, 0, 0, b"", problem='the array lacks its "]", so the file may be cut short')

    def _end_of_damage(self, document: Document) -> str:
        """Returns "" for a single line outside an array."""
        text = self._text
        is_in_line = text.column > document.column
        last = text.line if is_in_line else text.line - 1
        if last == document.line and not document.item:
            return ""
        return f"line {last}, column {text.column}" if is_in_line else f"the end of line {last}"

    def _skip_separators(self) -> str:
        """Returns the first byte of the next document."""
        while True:
            found = self._text.skip(_SPACE)
            if found == "[":
                self._arrays += 1
                self._items = 0
            elif found == "]" and self._arrays:
                self._arrays -= 1
            elif found != ",":
                self._text.take()
                return found
            self._text.step()

    def _simple_item(self) -> int:
        """The size of the number, text or constant that follows in an array, or 0."""
        found = _SIMPLE_ITEM.match(self._text.ahead()) if self._arrays else None
        return found.end() if found else 0

    def _skip_object(self, document: Document) -> bool:
        """Returns whether it is closed. Otherwise, the position is that of the next document."""
        text, depth = self._text, 0
        is_one_line = is_indented = True
        restart = 0  # where the next document begins, if this one turns out to be cut short
        while found := text.skip(_PLAIN):
            if document.is_too_deep or text.position > HELD_BYTES:
                if restart:
                    break
                if is_one_line and not document.item:
                    self._skip_damage(document)  # much faster
                    break
            if found == '"':
                self._skip_string()
            elif found == "\n":
                is_one_line = False
                first = self._next_line(document)
                if first == "{" and is_indented:
                    restart = text.position
                if first == "{" and not self._expects_value(depth):
                    break
                is_indented = is_indented and first not in ('"', "{")
            elif found in "{[":
                if depth == 1 and found == "{" and document.item and text.previous() == b",":
                    break
                text.step()
                depth += 1
                document.is_too_deep |= depth > DEPTH_LIMIT
            elif found in "}]":
                text.step()
                depth -= 1
                if depth == 0 and found == "}":
                    return True
                if depth == 0:
                    self._skip_damage(document)
                    break
        if restart:
            text.back_to(restart)
        return False

    def _expects_value(self, depth: int) -> bool:
        return self._text.previous() in (b":[," if depth > 1 else b":")

    def _skip_string(self) -> None:
        """A damaged one ends with its line."""
        text = self._text
        text.step()
        while (found := text.skip(_STRING)) not in ('"', "\n", ""):
            if found == "\\":
                text.step(2 if text.ahead()[1:2] in (b'"', b"\\") else 1)
        if found == '"':
            text.step()

    def _next_line(self, document: Document) -> str:
        """Pass a line end and the indentation. Returns the next byte, or "" if the line is empty, or indented further than the document."""
        text = self._text
        text.step()
        text.skip(_BOM)
        start = text.position
        first = text.skip(_INDENT)
        return first if first != "\n" and text.position - start <= document.column else ""

    def _skip_damage(self, document: Document) -> None:
        while self._text.skip(_LINE):
            if self._next_line(document) in ("{", "["):
                return

    def _ends_cleanly(self, document: Document) -> bool:
        """A surplus brace ends an object early. It may be valid then, and only the text after it shows that it lacks fields."""
        text = self._text
        is_one_line = text.line == document.line
        if self._skip_separators() in ("{", "") or self._simple_item():
            return True
        if (is_one_line and text.line > document.line) or (document.item and not self._arrays):
            return True
        document.problem = (
            f"invalid JSON: more text follows its end, in line {text.line}, column {text.column + 1}"
        )
        self._skip_damage(document)
        text.take()
        return False
