"""The scenarios, as data. `play.py` runs them on two Erlang nodes and on two Quorate nodes.

A scenario has three processes: `a` on one node, `b` and `server` on the other. A step names one of them, and what it
does. `a` and `b` act on each other. They leave all messages in their mailboxes, which are compared at the end.

    trap, nodes                 trap exits; monitor nodes
    link, unlink
    monitor, demonitor, flush   `flush` is `demonitor` that also removes the `Down`
    send X, send_by_name X
    exit REASON, die REASON     send an exit signal; exit
    call X, call_by_name X      call the server without a timeout, and put the outcome into the own mailbox
    call_briefly X              the same with a short timeout
    reply                       the server replies X to its oldest call, if it has one
"""

from typing import NamedTuple


class Scenario(NamedTuple):
    """The steps of each phase, separated by commas."""

    before: str = ""  # everything arrives
    in_flight: str = ""  # the network holds all bytes back, and no node has noticed
    cut: str = ""  # see `play.CUTS` for who has noticed
    after: str = ""  # the nodes are connected again


TRAP = "a trap, b trap"

SCENARIOS = {
    # Links
    "link": Scenario("a link"),
    "trapped link": Scenario(f"{TRAP}, a link"),
    "link trapped by one end": Scenario("a trap, a link"),
    "link made twice": Scenario(f"{TRAP}, a link, a link, b link"),
    "link in flight": Scenario(TRAP, "a link"),
    "link while cut": Scenario(cut="a link"),
    "trapped link while cut": Scenario(TRAP, cut="a link", after="b die boom"),
    "link again while cut": Scenario(f"{TRAP}, a link", cut="a link"),
    "link again after the cut": Scenario(f"{TRAP}, a link", after="a link, b die boom"),
    "link of the old connection": Scenario(f"{TRAP}, a link", after="b die boom"),
    "unlink before the cut": Scenario(f"{TRAP}, a link, a unlink"),
    "unlink in flight": Scenario(f"{TRAP}, a link", "a unlink"),
    "unlink in flight, not trapped": Scenario("a link", "a unlink"),
    "unlink and link in flight": Scenario(f"{TRAP}, a link", "a unlink, a link", after="b die boom"),
    "unlink crosses an exit": Scenario(f"{TRAP}, a link", "b die boom, a unlink"),
    "unlink crosses a link": Scenario(f"{TRAP}, a link", "a unlink, b unlink, b link", after="b die boom"),
    "unlink while cut": Scenario(f"{TRAP}, a link", cut="a unlink"),
    "link after a lost unlink": Scenario(f"{TRAP}, a link", "a unlink", after="b link, b die boom"),
    "linked process dies in flight": Scenario("a trap, a link", "b die boom"),
    "linked process ends normally in flight": Scenario("a link", "b die normal"),
    "linked process dies while cut": Scenario(f"{TRAP}, a link", cut="b die boom"),
    "link with a process that died while cut": Scenario("a trap", cut="b die boom", after="a link"),
    "untrapped link with a process that died while cut": Scenario(cut="b die boom", after="a link"),
    # Monitors
    "monitor": Scenario("a monitor"),
    "two monitors": Scenario("a monitor, a monitor"),
    "monitor in flight": Scenario(in_flight="a monitor", after="b die boom"),
    "monitor while cut": Scenario(cut="a monitor", after="b die boom"),
    "monitor of the old connection": Scenario("a monitor", after="b die boom"),
    "monitor again after the cut": Scenario("a monitor", after="a monitor, b die boom"),
    "demonitor in flight": Scenario("a monitor", "a demonitor", after="b die boom"),
    "demonitor crosses a down": Scenario("a monitor", "b die boom, a demonitor"),
    "demonitor while cut": Scenario("a monitor", cut="a demonitor"),
    "flush while cut": Scenario("a monitor", cut="a flush"),
    "monitored process dies in flight": Scenario("a monitor", "b send last, b die boom"),
    "monitored process dies while cut": Scenario("a monitor", cut="b die boom", after="a monitor"),
    # Exit signals
    "exit signal in flight": Scenario(in_flight="a exit boom"),
    "trapped exit signal in flight": Scenario("b trap", "a exit boom", after="a exit again"),
    "kill in flight": Scenario("b trap, a monitor", "a exit kill"),
    "kill while cut": Scenario(cut="a exit kill"),
    "kill after the cut": Scenario("b trap", after="a monitor, a exit kill"),
    # Messages
    "messages": Scenario("a send 1", "a send 2, a send 3", "a send 4", "a send 5"),
    "messages by name": Scenario(
        "a send_by_name 1", "a send_by_name 2", "a send_by_name 3", "a send_by_name 4"
    ),
    # Calls
    "call in progress": Scenario("a call 1", after="server reply"),
    "call by name in progress": Scenario("a call_by_name 1", after="server reply"),
    "call in flight": Scenario(in_flight="a call 1", after="server reply"),
    "call while cut": Scenario(cut="a call 1", after="server reply"),
    "call by name while cut": Scenario(cut="a call_by_name 1", after="server reply"),
    "reply in flight": Scenario("a call 1", "server reply"),
    "reply while cut": Scenario("a call 1", cut="server reply"),
    "late reply after a timeout": Scenario("a call_briefly 1, a call 2, server reply, server reply"),
    "late reply in flight": Scenario("a call_briefly 1", "server reply", after="a call 2, server reply"),
    "timeout in flight": Scenario(in_flight="a call_briefly 1", after="a call 2, server reply, server reply"),
    "late reply after a reconnect": Scenario("a call 1", after="a call 2, server reply, server reply"),
    # Order
    "nodes": Scenario("a nodes, b nodes"),
    "down before nodedown": Scenario("a nodes, a monitor"),
    "exit before nodedown": Scenario(f"{TRAP}, a nodes, b nodes, a link"),
    "messages between nodeup and nodedown": Scenario("a nodes, b send 1", "b send 2", "b send 3", "b send 4"),
    "link, then monitor": Scenario(f"{TRAP}, a nodes, a link, a monitor"),
    "monitor, then link": Scenario(f"{TRAP}, a nodes, a monitor, a link"),
}
