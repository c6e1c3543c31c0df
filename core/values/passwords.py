"""Removes passwords from what is shown: those in URLs, and those in connection strings, as of libpq, ODBC and .NET."""

import re

from quorate.core.errors import ConfigError

_SCHEMES = "sqlite|postgres|postgresql|etcds?|rediss?"
_KEYWORD = r"(?:password|passwd|pwd)\s*(?:=|%3[Dd])"
# Where an address may have its password, within a message. A URL has lost a slash if it was taken for a path.
_QUOTED = re.compile(
    r"\w://?[^\s:/]*:(?!PASSWORD@)\S*@"
    rf"""|(?i:{_KEYWORD})(?!\.\.\.)\s*(?:'(?:\\.|[^'\\])*'|"[^"]*"|\{{[^}}]*\}}|[^;]*(?=;\s*[\w ]+=)|\S+)"""
)


def has_password(part: str) -> bool:
    """Whether a part of an address, such as its path, has swallowed the password because of a wrong separator."""
    return re.search(rf"{_KEYWORD}|[;&?, ]pass(?:word)?[:=]", part, re.IGNORECASE) is not None


def only_scheme(text: str) -> str:
    """For messages about an address of an unknown form, which may have a password anywhere. A plain word or path stays."""
    if re.fullmatch(r"[\w./~-]*", text):
        return text
    scheme = re.match(r"[\w+]+(?::/+|//)", text)
    return f"{scheme[0] if scheme else ''}..."


def refuse_missing_slashes(text: str) -> None:
    """Raises `ConfigError` for an address such as sqlite:quorate.db. The message has only its scheme."""
    if found := re.match(rf"\s*({_SCHEMES}):(?!//)", text):
        raise ConfigError(f"the address {found[1]}:... lacks the two slashes of {found[1]}://")


def without_password(address: str) -> str:
    """An address for messages and logs. It may be malformed, so all that could belong to a password is left out."""
    keyword = re.search(_KEYWORD, address, re.IGNORECASE)
    shown = address[: keyword.end()] if keyword else address
    if login := re.match(r"(?:[^:@]*://)?+[^:]*(:.*)@", address, re.DOTALL):
        shown = shown[: login.start(1)] + shown[login.end(1) :]
    return f"{shown}..." if keyword else shown


def without_quoted_passwords(message: str) -> str:
    """A message that may quote addresses, without their passwords."""
    return _QUOTED.sub(lambda found: without_password(found[0]), message)
