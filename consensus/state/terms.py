"""The `Terms` of a session, in the field `dir_id` of its opening and of snapshots.

The field is unique, because it ends with the random part of the session's nonce.
"""

import struct
from math import inf

from quorate.consensus.store import Terms

_MARK = b"terms\1"  # with the version
_FIELDS = struct.Struct(">d??")
_FIRST_FIELDS = struct.Struct(">d?")  # those of release 0.7.0
_UNIQUE_BYTES = 16  # as many as the id of a data directory has, so these are never taken for one


def pack_terms(terms: Terms, nonce: bytes) -> bytes:
    return _MARK + _FIELDS.pack(*terms) + nonce[:_UNIQUE_BYTES]


def terms_in(dir_id: bytes) -> Terms | None:
    """A later version may add fields."""
    fields = dir_id[len(_MARK) : -_UNIQUE_BYTES]
    if not dir_id.startswith(_MARK) or len(fields) < _FIRST_FIELDS.size:
        return None
    layout = _FIRST_FIELDS if len(fields) < _FIELDS.size else _FIELDS
    terms = Terms(*layout.unpack_from(fields))
    return terms if 0.0 <= terms.grace_s < inf else None
