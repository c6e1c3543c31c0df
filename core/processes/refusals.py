"""The causes of `NotCallable` that callers act on, and their form between nodes.

Released nodes send and accept this error only as a text. So these wordings are a part of the protocol, and must not change.
Only `read_refusal` reads them. All other code asks the error for its `reason` and `method`.
"""

import re

from quorate.core.errors import NotCallable

LATE = "the call was dropped, because its deadline had passed; nothing happened"
NO_ENTITY = "the entity does not exist, so the call was not handled"
_NO_METHOD = re.compile(r" has no public method '([^']*)'[;:] nothing happened\Z")


def no_method(label: str, method: str) -> NotCallable:
    """The refusal of a call whose method the server `label` does not have."""
    text = f"{label} has no public method {method!r:.300}; nothing happened"
    return NotCallable(text, reason="no method", method=method)


def read_refusal(text: str) -> NotCallable:
    """The error that another node has sent as `text`."""
    if text == LATE:
        return NotCallable(text, reason="late")
    if text == NO_ENTITY:
        return NotCallable(text, reason="no entity")
    if found := _NO_METHOD.search(text):
        return NotCallable(text, reason="no method", method=found[1])
    return NotCallable(text)
