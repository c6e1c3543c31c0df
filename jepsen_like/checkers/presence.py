"""Presence: the memberships of a group that are tied to the claims of devices' connections."""

from collections import Counter
from collections.abc import Iterator

from quorate.jepsen_like.history import History, Op
from quorate.jepsen_like.verdict import Verdict, judge


def check_presence(history: History) -> Verdict:
    """Check that a membership ends with its claim, that a list has one member for a name, and that lists end with the truth.

    A member or a claim is the pair of a name and the number of a connection. Expects notes "listed" of the nodes, with
    their valid "claims", and with the "local" members and all "members" that they listed next.

    The last note "devices" has the number of each device's "newest" connection. For each of the "nodes", it has the
    "members", whether that list is "complete", and the members that follow from the events that the node has "watched".
    Each list must be complete by then, and must have exactly the newest connections.
    """
    lists, ends = history.notes("listed"), history.notes("devices")
    problems = [problem for note in lists for problem in _in_a_list(note)]
    problems += _at_the_end(ends[-1]) if ends else ()
    doubts = [] if ends else ["the devices were not looked at after the heal"]
    return judge("presence", problems, len(lists), f"{len(lists):,} lists of who is online", doubts=doubts)


def _in_a_list(note: Op) -> Iterator[str]:
    for name, number in note.value["local"]:
        if [name, number] not in note.value["claims"]:
            yield f"connection {number} of {name!r} is a member on {note.process} without a claim (entry {note.index})"
    for name, count in Counter(name for name, _ in note.value["members"]).items():
        if count > 1:
            yield f"{note.process} lists {count} members for {name!r} (entry {note.index})"


def _at_the_end(note: Op) -> Iterator[str]:
    newest = sorted([name, number] for name, number in note.value["newest"].items())
    for node, view in note.value["nodes"].items():
        if not view["complete"]:
            yield f"after the heal, the list of {node} does not become complete (entry {note.index})"
        elif sorted(view["members"]) != newest:
            yield f"after the heal, the complete list of {node} is {view['members']}, not {newest} (entry {note.index})"
        if sorted(view["watched"]) != newest:
            yield f"after the heal, the watch of {node} ends with {view['watched']}, not {newest} (entry {note.index})"
