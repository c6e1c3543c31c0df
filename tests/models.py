"""Helpers for tests of `Durable` classes."""

from contextlib import nullcontext
from dataclasses import dataclass

import quorate
from quorate.durable.transactions.journal import running_journal
from quorate.registry.records.keys import encode_name


@dataclass
class Nothing:
    """The model of a class that stores no field."""


def changing(server):
    """The block that a task or a `@reentrant` method needs around a change, if it belongs to a `Durable`."""
    return quorate.transaction() if isinstance(server, quorate.Durable) else nullcontext()


def store_by_name(values):
    """Let the running message store these as a `Durable` without a model did, up to release 0.7.0. A `dict` becomes a table."""
    journal = running_journal()
    for name, value in values.items():
        rows = value if isinstance(value, dict) else {}
        for key, row in rows.items():
            journal.change(
                b"%s\0%s" % (name.encode(), encode_name(key)), journal.codec.encode(row, stored=True)
            )
        if rows is not value:
            journal.change(name.encode(), journal.codec.encode(value, stored=True))
