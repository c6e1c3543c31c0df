"""Escapes the characters of users' text that a terminal or the reader of a log would interpret, or that cannot be encoded."""


def printable(value: object) -> str:
    r"""A value as one line of text, with Python's escapes for characters that are not printable: `\n`, `\x1b`, `\u202e`."""
    text = str(value)
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() else repr(one)[1:-1] for one in text)


def printable_lines(text: str) -> str:
    """`printable` for a text whose line breaks are meant, such as a traceback."""
    return text if text.isprintable() else "\n".join(map(printable, text.split("\n")))
