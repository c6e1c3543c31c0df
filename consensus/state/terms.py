"""The `Terms` of a session, in the field `dir_id` of its opening and of snapshots. Earlier releases keep that field, and ignore it.

They would close a holder's earlier sessions with the same `dir_id`, so it ends with the random part of the session's nonce.
"""

import struct
from math import inf

from quorate.consensus.store import Terms

_MARK = b"terms\1"  # with the version
_FIELDS = struct.Struct(">d?")
_UNIQUE_BYTES = 16  # as many as the id of a data directory has, so these are never taken for one


def pack_terms(terms: Terms, nonce: bytes) -> bytes:
    return _MARK + _FIELDS.pack(*terms) + nonce[:_UNIQUE_BYTES]


def terms_in(dir_id: bytes) -> Terms | None:
    """A later version may add fields."""
    if not dir_id.startswith(_MARK) or len(dir_id) < len(_MARK) + _FIELDS.size + _UNIQUE_BYTES:
        return None
    terms = Terms(*_FIELDS.unpack_from(dir_id, len(_MARK)))
    return terms if 0.0 <= terms.grace_s < inf else None
