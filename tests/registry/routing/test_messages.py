"""What hosts and routers of different nodes tell each other, as bytes."""

import pytest

from quorate.core import Codec, DecodeError, Exports, Pid
from quorate.registry.records.singleton_records import Owner
from quorate.registry.routing import messages as m
from quorate.registry.routing.delivery_machine import Bounce, Envelope, Flush, Flushed, Lost
from quorate.registry.routing.route_machine import RoutedMessage

NAME = b"a name"
ROUTER = Pid("a@127.0.0.1:1", 3, 17)


def make_codec() -> Codec:
    exports = Exports()
    codec = Codec(exports)
    m.teach(codec, exports)
    return codec


def envelope(content: object, *, call: bool) -> Envelope:
    return Envelope(ROUTER, 2**40, RoutedMessage(7, content, call))


@pytest.mark.parametrize(
    "item",
    [
        envelope(m.PackedCall("add", b"arguments", (ROUTER,)), call=True),
        envelope(m.PackedCall("add", b"arguments", ()), call=False),
        envelope(m.PackedPlain(b"a message"), call=False),
        Bounce(envelope(m.PackedCall("add", b"", ()), call=True)),
        Bounce(envelope(m.PackedPlain(b""), call=False)),
        Flush(ROUTER, 5, 1, 2, 3),
        Flushed(ROUTER, 1, Owner(ROUTER, 5), 0, True),
        Lost(ROUTER, 5),
        m.StateTransfer(ROUTER, 5, 1, b"state", None),
        m.StateReceived(5, 1, 2),
        m.DiscardState(5, 1),
        m.ParkedStateRequest(ROUTER, 5),
        m.ParkedStateOffer(ROUTER, "a", 5, b"state", 1, None, b"", (1, 2), None),
        m.NoParkedState(5),
        m.Probe(ROUTER, 1, True),
        m.ProbeReply(1),
        m.ParkedStateRefused(5, "why"),
    ],
    ids=lambda item: type(item).__name__,
)
def test_a_message_arrives_as_it_was_sent(item: object) -> None:
    codec = make_codec()
    message = m.SingletonMessage(NAME, item)
    assert codec.decode(codec.encode(message)) == message
    assert m._from_plain([*m._to_plain(message), None, "a field of a later version"]) == message


def test_a_call_of_the_direct_way_is_an_ordinary_one_with_more_fields() -> None:
    """Earlier releases ignore these fields."""
    codec = make_codec()
    usual = m.SingletonMessage(NAME, envelope(m.PackedCall("add", b"arguments", (ROUTER,)), call=True))
    call = m.DirectCall([*m._to_plain(usual), None, b"key", "add"])
    assert call.as_usual() == usual
    for arrived in (codec.decode(codec.encode(call)), m._from_plain([*call, "of a later version"])):
        assert type(arrived) is m.DirectCall and arrived == call


@pytest.mark.parametrize(
    "plain",
    [
        None,
        [],
        [NAME],
        [NAME, 3],
        [NAME, 4, None],
        ["a name", 0, None],
        [NAME, 3, 7, 1, "5"],
        [NAME, 3, 7, True, b"5"],
        [NAME, 1, "a", 3, 17, 5, 7, True],
        [NAME, 1, "a", 3, 17, 5, 7, 1, b""],
        [NAME, 4, "a", 3, 17, 5, 7, True, b""],
        [NAME, 1, "a", 3, 17, 5, 7, True, "add", b"", None],
    ],
)
def test_a_message_of_another_form_is_refused(plain: object) -> None:
    with pytest.raises(DecodeError):
        m._from_plain(plain)
