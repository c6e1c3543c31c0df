"""The records of exports, and how the values of a renamed or moved type are read."""

from dataclasses import make_dataclass

import pytest

from quorate.core import Codec, DecodeError, Exports
from quorate.registry.records.declarations import Declaration


def test_a_recorded_rename_drops_fields_of_messages_but_not_of_states():
    exports = exporting("a.Charge", fields=())
    exports.follow_renames({"a.Debit": ["a.Charge", "a.Debit"]}, [])
    assert Codec(exports).decode(debit()) == exports.exported[0]()
    with pytest.raises(DecodeError, match="formerly"):
        Codec(exports).decode(debit(), limited=False)


def test_a_stored_declaration_opens():
    data = b"\x93\x01\x91\x92\xa4cart\xa3add\x91\x93\xa6a.Item\xa6fields\xa4name"
    assert Declaration.decode(data) == Declaration({"cart": ["add"]}, {"a.Item": ["fields", "name"]})
    assert Declaration.decode(data).encode() == data


def exporting(*names, fields=("amount",)):
    exports = Exports()
    for name in names:
        kind = make_dataclass("Any", fields, frozen=True)
        kind.__module__, kind.__qualname__ = name.split(".", 1)
        exports.export(kind)
    return exports


def debit():
    exports = exporting("a.Debit")
    return Codec(exports).encode(exports.exported[0](5))


def test_a_moved_type_needs_no_record_but_a_record_can_tell_it_apart():
    exports = exporting("b.Debit")
    assert Codec(exports).decode(debit()) == exports.exported[0](5)
    exports.follow_renames({}, [{"a.Debit": ["fields"], "b.Debit": ["fields"]}])
    with pytest.raises(DecodeError):
        Codec(exports).decode(debit())


@pytest.mark.parametrize(
    "exports",
    [
        exporting(),
        exporting("a.Credit"),
        exporting("a.Card.Debit"),
        exporting("b.Debit", "c.Debit"),
        exporting("b.Debit", fields=()),
        exporting("b.Debit", fields=("amount", "currency")),
    ],
)
def test_any_other_type_is_refused_with_the_cure(exports):
    with pytest.raises(DecodeError, match=r"formerly=\['a.Debit'\]"):
        Codec(exports).decode(debit())
