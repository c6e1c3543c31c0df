"""Generated models come back equal from the store and from a message, and changes in place are saved or undone whole."""

import enum
from collections import OrderedDict, deque
from copy import deepcopy
from dataclasses import fields, is_dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from fractions import Fraction
from ipaddress import IPv6Address
from itertools import count
from operator import is_
from uuid import UUID

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from pydantic import BaseModel, SecretStr, create_model

from quorate.durable.models.table import Table

from .support import Stored, holding, sent

Colour = enum.Enum("Colour", {"RED": 1, "BLUE": "blue"})
NUMBERS = count()  # a message names its class

# A generated type is a pair of an annotation and a strategy for its values.
KEYS = st.sampled_from([(kind, st.from_type(kind)) for kind in (int, str, bytes, bool, UUID, date, Colour)])
LEAVES = KEYS | st.sampled_from(
    [
        (float, st.floats()),
        (Decimal, st.decimals(-1000, 1000, places=3)),
        (datetime, st.datetimes(timezones=st.sampled_from([None, UTC]))),
        (Fraction, st.fractions()),
        (IPv6Address, st.ip_addresses(v=6)),
        (time, st.times()),
        (timedelta, st.timedeltas()),
        (SecretStr, st.text().map(SecretStr)),
        (int | str | bool | bytes, st.integers() | st.text() | st.booleans() | st.binary()),
    ]
)


def record(members, style):
    hints = {f"f{index}": hint for index, (hint, _) in enumerate(members)}
    if style == "model":
        kind = create_model(f"Model{next(NUMBERS)}", **hints)
    else:
        kind = make_dataclass(
            f"Record{next(NUMBERS)}", hints.items(), slots=style == "slots", frozen=style == "frozen"
        )
    return kind, st.builds(kind, **{f"f{index}": values for index, (_, values) in enumerate(members)})


def mapping(key, value, kind=dict):
    return kind[key[0], value[0]], st.dictionaries(key[1], value[1], max_size=3).map(kind)


def around(inner):
    return st.one_of(
        st.builds(
            record,
            st.lists(inner, min_size=1, max_size=3),
            st.sampled_from(["model", "plain", "slots", "frozen"]),
        ),
        st.builds(mapping, KEYS, inner, st.sampled_from([dict, OrderedDict, frozendict])),
        inner.map(lambda one: (list[one[0]], st.lists(one[1], max_size=3))),
        inner.map(lambda one: (deque[one[0]], st.lists(one[1], max_size=3).map(deque))),
        inner.map(lambda one: (tuple[one[0], ...], st.lists(one[1], max_size=2).map(tuple))),
        inner.map(lambda one: (one[0] | None, one[1] | st.none())),
        KEYS.map(lambda one: (set[one[0]], st.sets(one[1], max_size=2))),
    )


TYPES = around(st.recursive(LEAVES, around, max_leaves=6))


def names_of(value):
    if isinstance(value, BaseModel):
        return list(type(value).model_fields)
    return [one.name for one in fields(value)] if is_dataclass(value) else []


def exactly(value):
    """Equal only for the same types, values and order."""
    if names := names_of(value):
        return type(value), [exactly(getattr(value, name)) for name in names]
    if isinstance(value, dict | frozendict | Table):
        return type(value), [exactly(pair) for pair in value.items()]
    if isinstance(value, list | tuple | deque):
        return type(value), [exactly(one) for one in value]
    return type(value), value if isinstance(value, set | SecretStr) else repr(value)


def changed_into(value, target):
    """Make `value` like `target`, in place at each depth that allows it."""
    if type(value) is not type(target) or (is_dataclass(value) and value.__dataclass_params__.frozen):
        return target
    if names := names_of(value):
        for name in names:
            setattr(value, name, changed_into(getattr(value, name), getattr(target, name)))
    elif isinstance(value, list | deque):
        members = [*map(changed_into, value, target, strict=False), *list(target)[len(value) :]]
        value.clear()
        value.extend(members)
    elif isinstance(value, frozendict) and list(value) == list(target):
        new = frozendict({key: changed_into(value[key], one) for key, one in target.items()})
        return value if all(map(is_, value.values(), new.values(), strict=True)) else new
    elif isinstance(value, dict | Table | set):
        new = (
            target
            if isinstance(value, set)
            else {key: changed_into(value.get(key), one) for key, one in target.items()}
        )
        value.clear()
        value.update(new)
    else:
        return target
    return value


@pytest.mark.long
@settings(max_examples=200, deadline=None, suppress_health_check=list(HealthCheck))
@given(st.data())
def test_generated_models_come_back_equal(data):
    hint, values = data.draw(TYPES)
    value = data.draw(values)
    if "frozendict" not in repr(exactly(value)):  # only a field restores it
        assert exactly(sent(hint, value)) == exactly(value)
    if data.draw(st.booleans()):
        (hint, values), saved = mapping(data.draw(KEYS), (hint, values), Table), Table()
    else:
        saved = data.draw(values)
    stored = Stored(holding(hint, saved))
    for target, commits in data.draw(st.lists(st.tuples(values, st.booleans()), min_size=2, max_size=4)):
        with stored.message() as state:
            state.x = changed_into(state.x, deepcopy(target))
            if commits:
                saved = target
            else:
                stored.state.forget()
        assert exactly(stored.loaded().x) == exactly(stored.state.instance().x) == exactly(saved)
