"""Keys and names as text, for operators. Each key has one text, which is printable and reads back as that key.

user-7              text
7   ('a', 1)        a Python literal; also UUID('...') and datetime.date(2030, 1, 2)
'7'   'a\\nb'        text that would be read as something else, or has characters that a terminal would interpret
encoded('76c7...')  any other key
"""

import ast
import re
import warnings
from contextlib import suppress
from datetime import date
from typing import Any

from quorate.core import DecodeError, QuorateError, safe_repr
from quorate.core.host.real import UUID
from quorate.registry.records.keys import decode_name, encode_name

_NUMBER = r"-?(0|[1-9][0-9]*)(\.[0-9]+)?$"
_LITERAL = re.compile(rf"""{_NUMBER}|(True|False|None)$|b?['"]|[(\[{{]|(UUID|encoded|datetime\.date)\(""")
_INVALID = (SyntaxError, ValueError, OverflowError, TypeError, RecursionError, MemoryError, QuorateError)


def text_of_key(encoded: bytes) -> str:
    """The text of an encoded key."""
    with suppress(DecodeError):
        key = decode_name(encoded)
        plain = isinstance(key, str) and key and key.isprintable() and key == key.strip()
        if isinstance(key, str) and plain and not _LITERAL.match(key):
            return key
        with suppress(*_INVALID):
            if _reads_back(key) or key_in(repr(key)) == encoded:
                return repr(key)
    return f"encoded('{encoded.hex()}')"


def text_of_name(name: object) -> str:
    """The text of a name or key. A value that cannot be one, such as the error in decoding it, gives its `repr`."""
    try:
        return text_of_key(encode_name(name))
    except QuorateError:
        return safe_repr(name)


def _reads_back(key: Any, depth: int = 0) -> bool:
    """True for the usual keys, whose `repr` need not be parsed to know that. Parsing is slow for a long listing."""
    if type(key) is tuple:
        return depth < 2 and all(_reads_back(part, depth + 1) for part in key)
    return type(key) in (str, bytes, UUID) or (type(key) is int and abs(key) < 2**64)


def key_in(text: str) -> bytes:
    """The encoded key that a text stands for. What is no literal is a text key. Raises `EncodeError` and `TooLarge`."""
    if _LITERAL.match(text):
        with suppress(*_INVALID), warnings.catch_warnings(action="ignore"):  # of an invalid escape
            return encode_name(_value(ast.parse(text, mode="eval").body))
    return encode_name(text)


def _value(node: ast.expr) -> object:
    match node:
        case ast.Call(ast.Name("UUID"), [ast.Constant(str(text))], []):
            return UUID(text)
        case ast.Call(ast.Name("encoded"), [ast.Constant(str(text))], []):
            return decode_name(bytes.fromhex(text))
        case ast.Call(ast.Attribute(ast.Name("datetime"), "date"), parts, []):
            return date(*map(ast.literal_eval, parts))
        case ast.Tuple(members):
            return tuple(map(_value, members))
    return ast.literal_eval(node)
