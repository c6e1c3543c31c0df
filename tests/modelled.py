"""Runs a test of `Durable` classes once more in `make long`, with a model in each class. `-k modelled` selects those cases.

    class Account(quorate.Durable):
        fields = fields(cents=int)

    @either_state
    def test_a_deposit_is_kept(): ...

The model is a dataclass whose fields can also be reached by their names, so one class body serves both kinds of state.
"""

from contextlib import nullcontext
from dataclasses import field, make_dataclass
from types import new_class
from typing import get_origin

import pytest

import quorate

_active = False


class ByName:
    """The base of the models. A field that is None, or an empty table, counts as missing."""

    def __getitem__(self, name):
        return getattr(self, name)

    def __setitem__(self, name, value):
        setattr(self, name, value)

    def __delitem__(self, name):
        if isinstance(self[name], quorate.Table):
            self[name].clear()
        else:
            self[name] = None

    def __contains__(self, name):
        return bool(value) if isinstance(value := self[name], quorate.Table) else value is not None

    def __iter__(self):
        return (name for name in self.__dataclass_fields__ if name in self)

    def get(self, name, default=None):
        return self[name] if name in self else default

    def items(self):
        return [(name, self[name]) for name in self]

    async def save(self):
        await quorate.commit()


def fields(**hints):
    """The types of what a class stores, besides those of its bases."""
    return hints


def has_model():
    """Whether the running case is the one with a model."""
    return _active


def lacks_model(cls):
    return isinstance(cls, type) and issubclass(cls, quorate.Durable) and cls._quorate_model is None


def for_this_case(cls):
    """Returns the class itself, or a subclass with the same name and a model."""
    if not (_active and lacks_model(cls)):
        return cls
    hints = {name: hint for base in cls.__mro__[::-1] for name, hint in vars(base).get("fields", {}).items()}
    declared = [
        (name, hint) if get_origin(hint) is quorate.Table else (name, hint | None, field(default=None))
        for name, hint in hints.items()
    ]
    model = make_dataclass("State", declared, bases=(ByName,), kw_only=True)
    names = {"__module__": cls.__module__, "__qualname__": cls.__qualname__}
    given = {"name": vars(cls).get("_quorate_name")}
    return new_class(cls.__name__, (cls, quorate.Durable[model]), given, lambda body: body.update(names))


def changing(server):
    """The block that a task or a `@reentrant` method needs around a change, if it has a model."""
    return quorate.transaction() if _active and isinstance(server, quorate.Durable) else nullcontext()


def give_models(module, monkeypatch):
    """Begin the case with a model. It replaces the classes that the module defines at its top level."""
    monkeypatch.setattr(f"{__name__}._active", True)
    for name, one in list(vars(module).items()):
        if lacks_model(one) and one.__module__ == module.__name__:
            monkeypatch.setattr(module, name, for_this_case(one))


def either_state(test):
    cases = [
        pytest.param(False, id=pytest.HIDDEN_PARAM),
        pytest.param(True, id="modelled", marks=pytest.mark.long),
    ]
    return pytest.mark.parametrize("modelled", cases, indirect=True)(
        pytest.mark.usefixtures("modelled")(test)
    )
