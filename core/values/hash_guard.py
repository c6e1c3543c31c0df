"""Protects the decoder from keys that were chosen to make dicts slow.

Python randomises the hashes of strings, but not those of numbers and tuples of numbers. So a peer can choose n keys for
which building a dict takes n² steps, either with equal hashes, or with different ones that lead to the same slots of the
hash table. 87,000 such numbers, which fit in 500 KB, block the event loop for 20 seconds.

Keys with equal hashes are compared with each other, which takes longer the larger they are. Honest values have some of
them too, since -1 and -2 have the same hash.

Sets need no protection from the second kind. They try ten neighbouring slots in each step, so only a few hundred such
numbers exist.
"""

from collections import Counter
from collections.abc import Callable
from itertools import count, pairwise
from typing import Any

from quorate.core.errors import DecodeError

from .message_types import field_names_of, is_converted, is_secret

UNGUARDED = 32  # keys of a dict for which n² steps do no harm, if they are small
_BATCH = 64
_USUAL_S = 0.02  # for building the large dicts of one value, and in addition ...
_USUAL_KEY_S = 1e-6  # ... for each of their keys
_STEPS_LIMIT = 64  # for each key, on average; regular numbers such as multiples of 2^42 need up to 44
_SMALLEST_TABLE = 1024
_HASH_MASK = 2**64 - 1
_COMPARING_LIMIT = 100_000  # steps for the keys of one value that have equal hashes; see `_steps`
_HASHING_LIMIT = 1_000_000  # steps for all its keys; only attachments can make them so long
_STEP_BYTES = 32


class HashGuard:
    """Builds the dicts of one value, and examines the members of its sets.

    A dict is refused only if building it takes longer than usual, and its keys are the reason. So other keys are never
    refused, however slow the machine is. `monotonic` returns the time in seconds. Without it, the keys of all large dicts are
    examined, which takes several times as long as building them. `long_keys` says that keys may be too long to hash.
    """

    def __init__(self, monotonic: Callable[[], float] | None = None, *, long_keys: bool = False) -> None:
        self._monotonic = monotonic or count().__next__  # so each batch seems to take a second
        self._long_keys = long_keys
        self._keys = self._comparing = self._hashing = 0
        self._spent_s = 0.0

    def build(self, pairs: list[tuple[Any, Any]]) -> dict[Any, Any]:
        """Return a dict of these pairs. Raises `DecodeError` if the keys were chosen to make it slow."""
        self.examine([key for key, _ in pairs])
        if len(pairs) <= UNGUARDED:
            return dict(pairs)
        built: dict[Any, Any] = {}
        examined = False
        self._keys += len(pairs)
        for start in range(0, len(pairs), _BATCH):
            began = self._monotonic()
            built.update(pairs[start : start + _BATCH])
            self._spent_s += self._monotonic() - began
            if not examined and self._spent_s > _USUAL_S + self._keys * _USUAL_KEY_S:
                examined = True
                if crowded([hash(key) for key, _ in pairs]):
                    raise DecodeError("the keys of a dict were chosen to make it slow")
        return built

    def examine(self, keys: list[Any]) -> None:
        """Raises `DecodeError` if hashing these keys, or comparing those with equal hashes, would take too long."""
        if self._long_keys:
            self._hashing += sum(map(_steps, keys))
            if self._hashing > _HASHING_LIMIT:
                raise DecodeError("the keys of dicts and the members of sets are too long")
        hashes = list(map(hash, keys))
        if len(set(hashes)) == len(hashes):
            return
        ordered = sorted(hashes)  # a `Counter` of all hashes would be a dict of chosen numbers itself
        others = Counter(str(one) for one, following in pairwise(ordered) if one == following)
        shared = set(map(int, others))
        for key, hashed in zip(keys, hashes, strict=True):
            if hashed in shared:
                self._comparing += others[str(hashed)] * _steps(key)
                if self._comparing > _COMPARING_LIMIT:
                    raise DecodeError("too many values with the same hash")


def _steps(key: Any) -> int:
    """How long it may take to compare a key with another one, in comparisons of small numbers."""
    kind = type(key)
    if kind is int:  # a comparison with a Decimal converts it, in quadratic time
        return 1 + int(key.bit_length() // 64) ** 2
    if kind is str or kind is bytes:
        return 1 + len(key) // _STEP_BYTES
    if kind is frozenset:
        return 1 + sum(map(_steps, key)) * (1 + len(key) - len(set(map(hash, key))))
    if kind is frozendict:
        return _steps(frozenset(key)) + sum(map(_steps, key.values()))
    if isinstance(key, tuple):
        return 1 + sum(map(_steps, key))
    if is_secret(kind) and is_converted(kind):
        return 8 + _steps(key.get_secret_value())
    return 8 + sum(_steps(getattr(key, name)) for name in field_names_of(kind) or ())


def crowded(hashes: list[int]) -> bool:
    """Whether building a dict with these hashes takes too many steps, at its present size or at a smaller one.

    This follows the search for a free slot in CPython's `dictobject.c`, where tables are at most two thirds full.
    """
    size = _SMALLEST_TABLE
    while _Table(size).takes(hashes[: size * 2 // 3]):
        if size * 2 // 3 >= len(hashes):
            return False
        size *= 2
    return True


class _Table:
    """The slots of a dict. A search first depends on the whole hash. Then each slot leads to the same next one.

    The second part may be long, so it is abbreviated: `_ends` and `_lengths` have where a search from a slot ended earlier,
    and after how many steps.
    """

    def __init__(self, size: int) -> None:
        self._mask = size - 1
        self._used = bytearray(size)
        self._ends = [-1] * size
        self._lengths = [1] * size

    def takes(self, hashes: list[int]) -> bool:
        """Enter the hashes. Returns False if that takes too many steps."""
        used, mask = self._used, self._mask
        steps = 0
        for value in hashes:
            slot = value & mask
            if used[slot]:
                perturb = value & _HASH_MASK
                while perturb and used[slot]:
                    perturb >>= 5
                    slot = (slot * 5 + perturb + 1) & mask
                    steps += 1
                slot, more = self._follow(slot)
                steps += more
                if steps > _STEPS_LIMIT * len(hashes):
                    return False
            used[slot] = 1
        return True

    def _follow(self, slot: int) -> tuple[int, int]:
        """Return the next free slot, and the number of steps to it."""
        passed = []
        while self._used[slot]:
            passed.append(slot)
            slot = self._ends[slot] if self._ends[slot] >= 0 else (slot * 5 + 1) & self._mask
        steps = 0
        for earlier in reversed(passed):
            steps += self._lengths[earlier]
            self._ends[earlier], self._lengths[earlier] = slot, steps
        return slot, steps
