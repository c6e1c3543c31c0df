"""Keys as text, for operators. Each key has one text, which is printable and reads back as that key.

user-7              text
7   ('a', 1)        a Python literal; also UUID('...')
'7'   'a\\nb'        text that would be read as something else, or has characters that a terminal would interpret
encoded('76c7...')  any other key
"""

import ast
import re
import warnings
from contextlib import suppress

from quorate.core import DecodeError, QuorateError
from quorate.core.runtime.real import UUID
from quorate.registry.records.keys import decode_name, encode_name

_NUMBER = r"-?(0|[1-9][0-9]*)(\.[0-9]+)?$"
_LITERAL = re.compile(rf"""{_NUMBER}|(True|False|None)$|b?['"]|[(\[{{]|(UUID|encoded)\(""")
_INVALID = (SyntaxError, ValueError, TypeError, RecursionError, MemoryError, QuorateError)


def text_of_key(encoded: bytes) -> str:
    """The text of an encoded key."""
    with suppress(DecodeError):
        key = decode_name(encoded)
        plain = isinstance(key, str) and key and key.isprintable() and key == key.strip()
        if isinstance(key, str) and plain and not _LITERAL.match(key):
            return key
        with suppress(*_INVALID):
            if type(key) is int and abs(key) < 2**64:  # as below, but faster
                return str(key)
            if type(key) is UUID or key_in(repr(key)) == encoded:
                return repr(key)
    return f"encoded('{encoded.hex()}')"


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
        case ast.Tuple(members):
            return tuple(map(_value, members))
    return ast.literal_eval(node)
