"""Tells the variables of a shell from a random secret that happens to contain `=` or `$`. Pure.

The syntax alone cannot decide that. A name counts as one if it is written as people write them: words in one letter case.
"""

import re
from collections.abc import Collection, Sequence

DECLARATION = rb"(?:export|readonly|declare|typeset)\s+(?:-[grx]+\s+)*"
"""A command in front of an assignment."""

_CAPITALS = rb"_?[A-Z][A-Z0-9]+(?:_+[A-Z0-9]+)+"
_WORDS = rb"(?:%b|[A-Z]{4,24}[0-9]?|[a-z]{2,}(?:_[a-z]{2,})+(?:_?v?[0-9]{1,4})?)" % _CAPITALS
# A name of two or three letters may be an accident, unless its value is short, or consists of words.
_SETS_SHORT = rb"""[A-Z][A-Z0-9]{1,2}=["']?(?:\w{1,8}|(?:(?:[A-Z]?[a-z]*|[A-Z]{2,})[0-9]*+(?:[-_./:,]|(?!\w)))++)["']?(?:\s|\Z)"""
# Base64 and base32 end with `=`, so most names need a value.
_SETS = re.compile(
    rb"(?i:%b|set\s+|\$env:)\w+\s*=|%b\s*=|%b\s*=[^=]|%b" % (DECLARATION, _CAPITALS, _WORDS, _SETS_SHORT)
)
_MAY_SET = re.compile(rb"[A-Za-z][\w.]+\s*=[^=]")
# Each tool has a syntax of its own between the braces. `$$` and `\$` leave the expansion to the next tool.
_DOLLAR = rb"[$\\]?\$"
_EXPANSION = rb"%b(?:\{.+\}|\(<?[\w./-]*(?:\s.*)?\))|\{\{.+\}\}|%%\(\w+\)s|`\w+\s.*`" % _DOLLAR
# In any letter case, a name gives itself away by what it is a name of.
_OF_SECRET = rb"(?i:\w*(?:cookie|quorate)\w*|\w*(?:secret|key|token)[0-9]*)"
_WHOLE = re.compile(
    rb"%b(?:[A-Z_]{1,24}|[A-Z][A-Z0-9]{1,7}|env:\w+|%b)|%%(?:%b|%b)%%"
    % (_DOLLAR, _OF_SECRET, _WORDS, _OF_SECRET)
)
_AROUND = rb"[\w.:/-]{0,24}"
_WITHIN = re.compile(
    rb"%b(?:%b)%b|(?:%b[-_.:/])?(?:%b%b(?:[-.:/]%b)?)+"
    % (_AROUND, _EXPANSION, _AROUND, _AROUND, _DOLLAR, _WORDS, _AROUND)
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


def may_change(line: bytes, variable: bytes) -> bool:
    """Whether a shell that runs this line may give the variable another value."""
    command = re.split(rb"(?:^|\s)#", line)[0]
    return re.search(rb'(?:^|[\s;&|])%b\+?=(?!"?\$\{?%b\b)' % (variable, variable), command) is not None


def is_reference(value: bytes, assigned: Collection[bytes]) -> bool:
    """Whether a value stands for a secret elsewhere. `assigned` are the variables that its text sets."""
    value = re.split(rb"\s#", value)[0].strip().removesuffix(b";").strip(b"\"'")
    if _WHOLE.fullmatch(value) or _WITHIN.fullmatch(value) or re.search(rb"\$\{%b\}" % _WORDS, value):
        return True
    if assigned and re.fullmatch(rb"\$[a-z_]{1,15}", value):
        return True
    return any(name in assigned for name in re.findall(rb"\$\{?(\w{3,})", value))
