"""Which types count as renamed or moved."""

from dataclasses import make_dataclass

import pytest

from quorate.core import Codec, DecodeError, Exports
from quorate.registry.records.declarations import Declaration, renamed_types


def version(names):
    return Declaration({}, {name: ["fields", "amount"] for name in names.split()})


@pytest.mark.parametrize(
    ("history", "pairs"),
    [
        (["a.Debit", "a.Charge"], [("a.Debit", "a.Charge")]),
        (["a.Debit a.Credit", "b.Debit b.Credit"], [("a.Debit", "b.Debit"), ("a.Credit", "b.Credit")]),
        (["a.Debit a.Credit", "a.Credit"], []),
        (["a.Debit", "a.Debit a.Credit", "a.Credit"], []),
        (["a.Debit", "", "a.Credit"], []),
        (["a.Debit a.Credit", "a.Charge a.Refund"], []),
        (["debit", "credit"], []),
    ],
)
def test_a_type_is_renamed_only_if_one_deploy_replaces_it_by_one_like_it(history, pairs):
    *earlier, present = map(version, history)
    assert renamed_types(earlier, present, present.types) == pairs


@pytest.mark.parametrize(
    ("fields", "place", "other_place", "followed"),
    [
        ("amount id note", "Bank:post.entry", "Log:post.entry", True),
        ("amount", "Ledger:post.entry", "Log:add.entry", True),
        ("cents id", "Bank:post.entry", "Log:add.entry", False),
        ("amount id note", "Bank:undo.entry", "Log:add.entry", False),
        ("amount id note", "Bank:post.entry", "Bank:post.entry", False),
    ],
)
def test_a_renamed_type_may_change_if_it_is_alone_in_the_same_annotation(
    fields, place, other_place, followed
):
    def declaring(name, fields, place):
        types = {name: ["fields", *fields.split()], "a.Other": ["fields", "x"]}
        return Declaration({}, types, {name: [place], "a.Other": [other_place]})

    before, present = (
        declaring("a.Debit", "amount id", "Bank:post.entry"),
        declaring("a.Charge", fields, place),
    )
    assert Declaration.decode(before.encode()) == before
    assert renamed_types([before], present, present.types) == [("a.Debit", "a.Charge")] * followed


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
    exports.follow_renames({}, [["a.Debit", "b.Debit"]])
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
