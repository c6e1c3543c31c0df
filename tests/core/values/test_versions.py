"""The bytes of each type never change, and what a newer peer adds does not break an older one."""

import logging
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from fractions import Fraction
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import msgpack
import pytest

from quorate import core
from quorate.core import Code, DecodeError, Pid, RemoteError, canonical, split

from .samples import WITH_FIELDS, Box, Colour, Mode, Model, Pair, Refused, Struct, codec, extension, forged

PID = Pid("a", 3, 41)
REF = core.MonitorRef("a", 3, 7)
BERLIN = ZoneInfo("Europe/Berlin")
UNKNOWN = extension(99, [1])

GOLDEN: list[tuple[Any, str]] = [
    ([None, True, -1, 1.5, "é", b"x", {"a": 1}], "97c0c3ffcb3ff8000000000000a2c3a9c4017881a16101"),
    ((1, "a"), "d6019201a161"),
    ({"b", "a"}, "c7050292a161a162"),
    (frozenset([2, 1]), "c70303920102"),
    (-(2**64), "c70904ff0000000000000000"),
    (PID, "c7050593a1610329"),
    (core.Alias("a", 3, 9), "c7050693a1610309"),
    (REF, "c7050893a1610307"),
    (RemoteError("E", "text", "trace"), "c70e0993a145a474657874a57472616365"),
    (Box(1), "c71a0a92a3426f7882a7636f6e74656e7401a56c6162656ca46e6f6e65"),
    (Colour.RED, "c70c0b92a6436f6c6f7572a3524544"),
    (Mode.READ | Mode.WRITE, "c7070b92a44d6f646503"),
    (
        datetime(2026, 1, 2, 3, 4, 5, 6, tzinfo=UTC),
        "c7220cd920323032362d30312d30325430333a30343a30352e3030303030362b30303a3030",
    ),
    (core.Down(REF, PID, "why"), "c7150d93c7050893a1610307c7050593a1610329a3776879"),
    (core.ExitSignal(PID, "why"), "c70d0e92c7050593a1610329a3776879"),
    (core.RemoteName("a", "b"), "c7050f92a161a162"),
    (core.NodeUp("a", 3), "d61092a16103"),
    (core.NodeLost("a", 3, "why"), "d71193a16103a3776879"),
    (Refused(1), "c7261296a752656675736564910180a96d2e52656675736564a131ad6d2e526566757365643a20310a"),
    (Box, "d613a3426f78"),
    (core.HandlerGone(PID, "log", "why"), "c7111493c7050593a1610329a36c6f67a3776879"),
    (Pair(1), "c71b0a92a45061697282a7636f6e74656e7401a56c6162656ca46e6f6e65"),
    (Struct(1), "c71d0a92a653747275637482a7636f6e74656e7401a56c6162656ca46e6f6e65"),
    (Model(content=1), "c7230a93a54d6f64656c82a7636f6e74656e7401a56c6162656ca46e6f6e6591a56c6162656c"),
    (UUID(int=5), "c7131991c41000000000000000000000000000000005"),
    (Decimal("-1.10E+5"), "c70a1a91a82d312e3130452b35"),
    (date(2026, 1, 2), "c7061b93cd07ea0102"),
    (time(3, 4, tzinfo=UTC), "c7121c93ae30333a30343a30302b30303a303000a0"),
    (timedelta(-1, 2, 3), "d61d93ff0203"),
    (BERLIN, "c70f1e91ad4575726f70652f4265726c696e"),
    (
        datetime(2024, 10, 27, 2, 30, tzinfo=BERLIN, fold=1),
        "c7241f93b3323032342d31302d32375430323a33303a303001ad4575726f70652f4265726c696e",
    ),
    (Fraction(1, 3), "d82092a84672616374696f6ec70301920103"),
]
WITHOUT_FIELDS = (list, tuple, set, frozenset, int, type(Box))


@pytest.fixture(autouse=True)
def fixed_name_of_exception(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Refused, "__module__", "m")


@pytest.mark.parametrize(("value", "golden"), GOLDEN, ids=[type(value).__name__ for value, _ in GOLDEN])
def test_the_bytes_of_a_type_never_change(value: Any, golden: str) -> None:
    one = codec()
    for _ in range(2):  # the second time, some are remembered
        assert one.encode(value).hex() == golden
        decoded = one.decode(bytes.fromhex(golden))
        assert type(decoded) is type(value)
        assert repr(decoded) == repr(value) or decoded == value  # sets have no order, and exceptions no `==`


def test_every_code_has_golden_bytes() -> None:
    pinned = {msgpack.unpackb(bytes.fromhex(golden)).code for _, golden in GOLDEN[1:]}
    others = {"REF": 7, "SINGLETON_REF": 21, "SINGLETON_MESSAGE": 22, "ENTITY_REF": 23, "ATTACHMENT": 24}
    others["NAME_REF"] = 33  # its bytes are pinned in tests/registry/names/test_name_ref.py
    others["CONVERTED"] = 34  # and these in tests/quorate/durable/models/test_type_table.py
    assert {code.name: code.value for code in Code if code not in pinned} == others


@pytest.mark.parametrize("addition", ["new", UNKNOWN, {"a": [(UNKNOWN,)]}], ids=["plain", "unknown", "deep"])
def test_fields_that_a_newer_peer_appends_are_ignored(addition: object) -> None:
    for value, golden in GOLDEN:
        encoded = msgpack.unpackb(bytes.fromhex(golden))
        if type(value) in WITHOUT_FIELDS or encoded.code == Code.DATETIME:
            continue
        longer = forged(encoded.code, [*msgpack.unpackb(encoded.data), addition, addition])
        assert repr(codec().decode(longer)) == repr(value)


@pytest.mark.parametrize("kind", WITH_FIELDS)
def test_an_unknown_field_is_dropped_and_logged_once_and_a_missing_one_takes_its_default(
    kind: Any, caplog: pytest.LogCaptureFixture
) -> None:
    one = codec()
    new_types = [UNKNOWN, extension(Code.ENUM, ["New", "A"]), extension(Code.MESSAGE, ["New", {}])]
    with caplog.at_level(logging.WARNING):
        for addition in (1, *new_types, [(UNKNOWN,)]):
            data = forged(
                Code.MESSAGE, [kind.__name__, {"content": (1,), "label": "a", "priority": addition}]
            )
            assert one.decode(data) == kind(content=(1,), label="a")
    assert one.decode(forged(Code.MESSAGE, [kind.__name__, {"content": (1,)}])).label == "none"
    (record,) = caplog.records
    assert f"{kind.__name__}: ['priority']" in record.getMessage()
    with pytest.raises(DecodeError, match="content"):
        one.decode(forged(Code.MESSAGE, [kind.__name__, {"label": "only"}]))


@pytest.mark.parametrize("kind", WITH_FIELDS)
@pytest.mark.parametrize("limited", [True, False], ids=["message", "state"])
def test_a_field_that_may_be_renamed_does_not_read_as_its_default(kind: Any, limited: bool) -> None:
    data = forged(Code.MESSAGE, [kind.__name__, {"content": (1,), "title": "a"}])
    with pytest.raises(DecodeError, match="If you have renamed 'title' to 'label'"):
        codec().decode(data, limited=limited)


@pytest.mark.parametrize(
    "value",
    [
        UNKNOWN,
        {UNKNOWN: 1},
        [{"a": (1, [UNKNOWN])}],
        frozenset([UNKNOWN]),
        Box(UNKNOWN),
        core.ExitSignal(PID, UNKNOWN),
        extension(Code.REGISTERED, ["Fraction", UNKNOWN]),
    ],
)
def test_an_unknown_extension_that_is_needed_costs_only_its_message(value: object) -> None:
    one = codec()
    batch = one.encode([[1, PID], [2, value], [3, Box(PID)]])
    with pytest.raises(DecodeError, match="unknown extension type 99"):
        one.decode(batch)
    first, second, third = split(batch)
    with pytest.raises(DecodeError, match="unknown extension type 99"):
        one.decode(second)
    assert (one.decode(first), one.decode(third)) == ([1, PID], [3, Box(PID)])


def test_a_datetime_in_a_name_keeps_the_bytes_that_it_had_before_zones_were_sent() -> None:
    name = canonical(datetime(2024, 10, 27, 2, 30, tzinfo=BERLIN, fold=1))
    assert name == forged(Code.DATETIME, "2024-10-27T02:30:00+01:00")
    assert canonical(datetime(2024, 1, 1, fold=1)) == canonical(datetime(2024, 1, 1))
