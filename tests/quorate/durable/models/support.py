"""A typed state over parts in memory, without a node."""

from contextlib import contextmanager
from copy import deepcopy
from dataclasses import field, make_dataclass

from quorate.core import Codec, Exports
from quorate.durable.models.owners import Owner
from quorate.durable.models.schema import Schema
from quorate.durable.models.state import ModelState
from quorate.durable.transactions.parts import Parts


def holding(hint, default=None):
    """A model with the one field `x`."""
    hint = hint | None if default is None else hint
    return make_dataclass("Holder", [("x", hint, field(default_factory=lambda: deepcopy(default)))])


def codec_for(*hints):
    """That of a node which exports a function with these annotations."""

    async def take(): ...

    take.__annotations__ = {f"x{at}": hint for at, hint in enumerate(hints)}
    (exports := Exports()).export(take)
    return Codec(exports)


def sent(hint, value):
    return codec_for(hint).decode(codec_for(hint).encode(value, stored=True))


class Stored:
    def __init__(self, model, parts=None):
        self.schema, self.parts = Schema(model), parts or Parts()
        self.warnings, self.written = [], {}
        self.state = ModelState(self.schema, self.parts, Codec(), self.warn, Owner(object()))

    @contextmanager
    def message(self):
        self.state.begin()
        try:
            yield self.state.instance()
            self.written = self.state.changes()
        except BaseException:
            self.state.forget()
            self.state.end()
            raise
        for part, data in self.written.items():
            self.parts.set(part, data)
        self.state.end()

    def loaded(self):
        return ModelState(self.schema, self.parts, Codec(), self.warn).instance()

    def warn(self, text, *, loss=False):
        self.warnings.append(text)

    def deployed(self, model):
        return Stored(model, self.parts)
