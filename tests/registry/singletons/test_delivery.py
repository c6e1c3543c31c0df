"""Single steps of the two machines that carry a message to its owner. `routing/test_message_order.py` runs them together."""

from quorate.core import Pid
from quorate.registry.records.singleton_records import Owner
from quorate.registry.routing.delivery_machine import Accept, Bounce, Delivery, Envelope, Forward, Lost
from quorate.registry.routing.route_machine import CONFIRMED, Route, RoutedMessage, Send, SendFlush

A, B, ROUTER = Pid("a", 1, 1), Pid("b", 1, 1), Pid("c", 1, 1)
OLD, NEW = Owner(A, 5), Owner(B, 9)


def envelope(sequence: int, fence: int = 5) -> Envelope:
    return Envelope(ROUTER, fence, RoutedMessage(sequence, "call", True))


def test_a_host_accepts_a_message_once() -> None:
    delivery = Delivery(A)
    delivery.gained(5)
    assert [delivery.arrived(envelope(1)) for _ in range(2)] == [[Accept(envelope(1))], []]


def test_a_host_returns_what_comes_for_an_ownership_that_has_ended() -> None:
    delivery = Delivery(A)
    delivery.gained(5)
    delivery.ended([])
    assert delivery.arrived(envelope(1)) == [Bounce(envelope(1))]


def test_waiting_messages_follow_a_move_in_order_and_their_router_learns_of_a_lost_link() -> None:
    delivery = Delivery(A)
    delivery.gained(5)
    forwarded = delivery.moved(NEW, [envelope(1), envelope(2)])
    assert forwarded == [Forward(B, envelope(sequence, 9), 5) for sequence in (1, 2)]
    assert delivery.host_down(B) == [Lost(ROUTER, 5)]


def test_a_host_remembers_one_start_of_each_node_that_has_called() -> None:
    delivery = Delivery(Pid("a", 1, 1))
    delivery.gained(5)
    for creation in range(1, 100):
        call = Envelope(Pid("b", creation, 1), 5, RoutedMessage(1, "call", True))
        assert delivery.arrived(call) == [Accept(call)]
        delivery.answered(call.router, 1)
        delivery.host_down(call.router)
    assert delivery.senders() == [Pid("b", 99, 1)]
    assert len(delivery._torn) + len(delivery._returned) <= 2
    late = Envelope(Pid("b", 98, 1), 5, RoutedMessage(2, "cast", False))
    assert delivery.arrived(late) == [Bounce(late)], "its node has restarted since"


def test_the_store_knows_the_last_start_of_a_node_better_than_its_number() -> None:
    """The number comes from a clock, which may have gone back."""
    latest: dict[str, Pid] = {}
    delivery = Delivery(Pid("a", 1, 1), latest.get)
    delivery.gained(5)
    old, new = (Envelope(Pid("b", creation, 1), 5, RoutedMessage(1, "call", True)) for creation in (1000, 10))
    assert delivery.arrived(old) == [Accept(old)]
    assert delivery.arrived(new) == [Bounce(new)], "it will be sent again"
    latest["b"] = new.router
    assert delivery.arrived(new) == [Accept(new)]
    assert delivery.arrived(old) == [Bounce(old)]


def route_with(*casts: str) -> tuple[Route, list[RoutedMessage]]:
    """A route that has sent these casts to the old owner."""
    route = Route(lambda host: True)
    route.owner_seen(OLD, OLD.fence)
    return route, [send.message for cast in casts for send in route.send(cast, call=False)]


def test_nothing_goes_to_a_new_owner_before_the_present_flush_is_answered() -> None:
    route, _ = route_with("first")
    [flush] = route.owner_seen(NEW, NEW.fence)
    assert route.send("second", call=False) == []
    assert route.flushed(flush.token - 1, NEW, alive=True) == []
    assert route.flushed(flush.token, NEW, alive=True) == [
        SendFlush(OLD, CONFIRMED, 0),
        Send(NEW, RoutedMessage(2, "second", False)),
    ]


def test_returned_messages_are_sent_again_in_their_first_order() -> None:
    route, sent = route_with("first", "second")
    [flush] = route.owner_seen(NEW, NEW.fence)
    route.send("third", call=False)
    for message in reversed(sent):
        route.bounced(message)
    again = route.flushed(flush.token, OLD, alive=False)
    assert [send.message.body for send in again] == ["first", "second", "third"]


def test_a_message_that_was_given_up_is_not_sent_again_behind_later_ones() -> None:
    route, [first] = route_with("first")
    route.host_down(A)
    route.send("second", call=False)
    assert route.bounced(first) == [] and route.waiting == 0
