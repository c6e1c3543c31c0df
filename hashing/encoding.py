"""The encoding of keys as bytes. It is the same in every process, on every machine and in every version.

Placement must not depend on `PYTHONHASHSEED`, on the order of a dictionary, or on how an integer happens to
be stored. So keys are never hashed with `hash()`. They are written out with a tag and a length, then hashed
with XXH3-64 (https://xxhash.com). Any change here moves the singletons of every running cluster.
"""

import xxhash

Key = str | bytes | int | tuple["Key", ...]


def encode(key: Key) -> bytes:
    """The canonical bytes of a key. Distinct keys give distinct bytes; `1`, `"1"` and `b"1"` are distinct.

    Raises `TypeError` for anything but strings, bytes, integers (no booleans) and tuples of these.
    """
    if isinstance(key, str):
        return _tagged(b"s", key.encode("utf-8"))
    if isinstance(key, bytes):
        return _tagged(b"b", key)
    if isinstance(key, int) and not isinstance(key, bool):
        return _tagged(b"i", b"%d" % key)
    if isinstance(key, tuple):
        return _tagged(b"t", b"".join(encode(part) for part in key))
    raise TypeError(f"a key is a str, bytes, int or a tuple of these, not {type(key).__name__}: {key!r}")


def hash64(key: Key) -> int:
    """The position of a key on the ring: an integer in [0, 2**64)."""
    if type(key) is str:  # shortcuts for the usual cases
        text = key.encode("utf-8")
        return xxhash.xxh3_64_intdigest(b"s%d:%s" % (len(text), text))
    if type(key) is bytes:
        return xxhash.xxh3_64_intdigest(b"b%d:%s" % (len(key), key))
    return xxhash.xxh3_64_intdigest(encode(key))


def hashes_of(node: str, count: int) -> list[int]:
    """`hash64((node, number))` for each number below `count`, in a third of the time."""
    head = encode(node)
    bodies = (head + b"i%d:%d" % (len(str(number)), number) for number in range(count))
    return [xxhash.xxh3_64_intdigest(b"t%d:%s" % (len(body), body)) for body in bodies]


def _tagged(tag: bytes, body: bytes) -> bytes:
    return b"%s%d:%s" % (tag, len(body), body)
