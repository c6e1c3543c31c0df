"""The random choices of a simulation: one seed, and one stream of random numbers for each use.

    tape = Tape(7)
    faults = tape.stream("faults")
    faults.choice(["n1", "n2"])

Streams are independent: an additional draw for the network does not change the workload. With `record`, each draw is
kept with its label, so that a test can see what was decided. Equal seeds give equal draws on every machine.
The generator is Python's Mersenne Twister. Python keeps its `random` and `getrandbits` stable, and
everything else is derived from these two.
"""

import random
from collections.abc import MutableSequence, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Draw:
    """One random choice: its stream, its label and its value."""

    stream: str
    label: str
    value: Any


class Stream:
    """The random numbers for one use. It also implements the `Entropy` port."""

    def __init__(self, seed: int, name: str, draws: list[Draw] | None = None) -> None:
        self._generator = random.Random(f"{seed}/{name}")
        self._name = name
        self._draws = draws
        if draws is None:
            self.random = self._generator.random  # type: ignore[method-assign]  # called often: skip the wrapper

    def random(self) -> float:
        """A float in [0, 1)."""
        return self._kept("random", self._generator.random())

    def token(self, size_bytes: int) -> bytes:
        """Random bytes. They follow from the seed, so they are not secret."""
        return self._kept("token", self._generator.getrandbits(8 * size_bytes).to_bytes(size_bytes, "big"))

    def below(self, limit: int, label: str = "") -> int:
        """An integer in [0, limit). Raises `ValueError` for a limit under 1."""
        if limit < 1:
            raise ValueError(f"the limit must be at least 1, not {limit}")
        return self._kept(label, min(limit - 1, int(self._generator.random() * limit)))

    def uniform(self, low: float, high: float, label: str = "") -> float:
        """A float in [low, high)."""
        return self._kept(label, low + (high - low) * self._generator.random())

    def chance(self, probability: float, label: str = "") -> bool:
        """True with this probability."""
        return self._kept(label, self._generator.random() < probability)

    def choice(self, items: Sequence[T], label: str = "") -> T:
        """One of the items. Raises `ValueError` if there are none."""
        return items[self.below(len(items), label)]

    def sample(self, items: Sequence[T], count: int, label: str = "") -> list[T]:
        """`count` items from different positions, in random order. Raises `ValueError` if there are fewer."""
        if count > len(items):
            raise ValueError(f"cannot draw {count} items from {len(items)}")
        rest = list(items)
        self.shuffle(rest, label)
        return rest[:count]

    def shuffle(self, items: MutableSequence[Any], label: str = "") -> None:
        """Shuffle the items in place (Fisher-Yates)."""
        draw = self._generator.random
        for last in range(len(items) - 1, 0, -1):
            other = int(draw() * (last + 1))
            items[last], items[other] = items[other], items[last]
        if self._draws is not None:
            self._kept(label or "shuffle", len(items))

    def _kept(self, label: str, value: T) -> T:
        if self._draws is not None:
            self._draws.append(Draw(self._name, label, value))
        return value


class Tape:
    """The random choices of one run. `draws` lists them if `record` is set, else it is None."""

    def __init__(self, seed: int, *, record: bool = False) -> None:
        self.seed = seed
        self.draws: list[Draw] | None = [] if record else None
        self._streams: dict[str, Stream] = {}

    def stream(self, name: str) -> Stream:
        """Return the stream with this name, the same object each time."""
        stream = self._streams.get(name)
        if stream is None:
            stream = self._streams[name] = Stream(self.seed, name, self.draws)
        return stream
