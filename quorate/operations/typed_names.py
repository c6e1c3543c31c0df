r"""Finds the name that an operator has typed.

Commands list names as `literals.py` writes them, and take them in that form. They also take text as it is, and with the escapes of
a log: `18` may be the number or the text, and `a\nb` may have a line break or a backslash. The name that exists is meant. If several
exist, the command is refused.
"""

import ast
from collections.abc import Awaitable, Callable
from contextlib import suppress
from warnings import catch_warnings

from quorate.core import EncodeError, TooLarge
from quorate.core.runtime.escapes import printable
from quorate.registry import SingletonError
from quorate.registry.records.keys import decode_name, encode_name
from quorate.registry.records.literals import key_in, text_of_name


def readings(text: str) -> list[object]:
    """The different names that a text may stand for. That of a listing is the first."""
    encoded: list[bytes] = []
    with suppress(EncodeError, TooLarge):
        encoded.append(key_in(text))
    for plain in (text, _unescaped(text)):
        with suppress(EncodeError, TooLarge):
            encoded.append(encode_name(plain))
    return [decode_name(one) for one in dict.fromkeys(encoded)] or [text]


async def name_meant(
    typed: object, exists: Callable[[object], Awaitable[bool]], *, creating: bool = False
) -> object:
    """The name that `typed` stands for. Raises `SingletonError` if several exist.

    If none exists, it is the text as typed, unless a value is in parentheses of its own: `(18)`, `(('cart', 17))`.
    When `creating`, another name than these is meant only if it is listed exactly as `typed`.
    """
    if not isinstance(typed, str):
        return typed
    names = readings(typed)
    default = names[0] if _is_in_parentheses(typed) else typed
    if creating:
        names = [name for name in names if name in (default, typed) or text_of_name(name) == typed] or [typed]
    found = names if len(names) == 1 else [name for name in names if await exists(name)]
    if len(found) > 1:
        choices = " or ".join(
            f"({repr(name) if isinstance(name, str) else text_of_name(name)})" for name in found
        )
        raise SingletonError(
            f"{typed} may mean {len(found)} names, so nothing was done. Write {choices}, in quotes for the shell"
        )
    return found[0] if found else default


def _is_in_parentheses(text: str) -> bool:
    """Whether parentheses enclose the text, other than those of a tuple."""
    if text.startswith("(") and text.endswith(")"):
        with suppress(SyntaxError, ValueError, RecursionError, MemoryError), catch_warnings(action="ignore"):
            return ast.parse(text, mode="eval").body.col_offset > 0
    return False


def _unescaped(text: str) -> str:
    """The inverse of `printable`, or else the text itself."""
    if "\\" in text:
        with suppress(UnicodeError), catch_warnings(action="ignore"):  # of an invalid escape
            plain = text.encode("latin-1", "backslashreplace").decode("unicode_escape")
            if printable(plain) == text:
                return plain
    return text
