"""Tells the variables of a shell from a random secret that happens to contain `=` or `$`. Pure.

The syntax alone cannot decide that. A name counts as one if it is written as people write them: words in one letter case.
"""

import re
from collections.abc import Collection, Sequence

_CAPITALS = rb"_?[A-Z][A-Z0-9]+(?:_+[A-Z0-9]+)+"
_WORDS = rb"(?:%b|[A-Z]{4,24}[0-9]?|[a-z]{2,}(?:_[a-z]{2,})+)" % _CAPITALS
# Base64 and base32 end with `=`, so most names need a value.
_SETS = re.compile(rb"(?i:export\s+|set\s+|\$env:)\w+\s*=|%b\s*=|%b\s*=[^=]" % (_CAPITALS, _WORDS))
_MAY_SET = re.compile(rb"[A-Za-z][\w.]+\s*=[^=]")
_EXPANSION = rb"\$\{\w+(?::?[-=?+].*)?\}|\$?\{\{ .* \}\}|\$\(<?[\w./-]*(?:\s.*)?\)|`\w+\s.*`"
_WHOLE = re.compile(rb"\$(?:[A-Z_]{1,24}|env:\w+)|%%%b%%" % _WORDS)
_AROUND = rb"[\w.:/-]{0,24}"
_WITHIN = re.compile(
    rb"%b(?:%b)%b|(?:%b[-_.:/])?(?:\$%b(?:[-.:/]%b)?)+"
    % (_AROUND, _EXPANSION, _AROUND, _AROUND, _WORDS, _AROUND)
)


def sets_variables(lines: Sequence[bytes]) -> bool:
    """Whether these lines are those of an env file, and not secrets."""
    lines = [line for line in lines if not _is_random(line)]
    likely = (
        len(lines) > 1
        and all(map(_MAY_SET.match, lines))
        and any(re.match(rb"[A-Za-z][a-z]{4}", one) for one in lines)
    )
    return likely or any(map(_SETS.match, lines))


def _is_random(line: bytes) -> bool:
    """Whether a line has so many odd signs that the short word before its `=` is an accident."""
    return re.fullmatch(rb"\w{1,9}=\S{20,}", line) is not None and len(set(line) & set(b"!#%(*+<>@^`|~")) >= 3


def is_reference(value: bytes, assigned: Collection[bytes]) -> bool:
    """Whether a value stands for a secret elsewhere. `assigned` are the variables that its text sets."""
    value = re.split(rb"\s#", value)[0].strip().removesuffix(b";").strip(b"\"'")
    if _WHOLE.fullmatch(value) or _WITHIN.fullmatch(value) or re.search(rb"\$\{%b\}" % _WORDS, value):
        return True
    if assigned and re.fullmatch(rb"\$[a-z_]{1,15}", value):
        return True
    return any(name in assigned for name in re.findall(rb"\$\{?(\w{3,})", value))
