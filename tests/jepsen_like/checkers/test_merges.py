"""The checker of merges excuses the documented losses, and no others."""

import pytest

from quorate.jepsen_like.checkers.merges import check_merges
from quorate.jepsen_like.history import History


def tally(what, node="n1", fence=1, ids=(1,), merges=(), **facts):
    return "tally", "t", {"what": what, "node": node, "fence": fence, "ids": ids, "merges": merges, **facts}


def fault(kind, node="n1", f="fault"):
    return f, None, {"kind": kind, "nodes": [node]}


def failover(since_s):
    return "log lost", None, {"since_s": since_s, "rows": 1}


KILL, STOP, NO_DISK = ("exit", "n1", "killed"), ("exit", "n1", "stopped"), ("disk", "n1", False)
CUT, HEAL = fault("partition-one"), fault("partition-one", f="fault over")
RESTART = tally("taken over", fence=2, ids=())
OFFER = tally("offered", "n2", 2, parked=1)
MERGE = tally("merged", "n2", 2, parked=1)


def pulse(node="n1", has_written=True, has_lease=True):
    return "pulse", node, {"has_written": has_written, "has_lease": has_lease}


def checked(notes, final, outcome="ok", gap_s=10, saves_first=False, **value):
    """The id 1 is added on n1, and a note follows every `gap_s` seconds."""
    history = History()
    invoked = history.invoke(0, 0, "add", "t", {"id": 1, **value})
    if saves_first:
        history.note(0, "world", *tally("taken over", ids=(), saves_first=True))
    history.note(0, "world", *tally("added"))
    history.complete(0, invoked, outcome)
    for number, note in enumerate(notes, 1):
        if note[0] in ("delete", "create"):
            invoked = history.invoke(gap_s * number, number, note[0], "t", *note[2:])
            history.complete(gap_s * number, invoked, note[1])
        else:
            history.note(gap_s * number, "world", *note)
    return check_merges(history, {"t": final, "u": []})


@pytest.mark.parametrize(("outcome", "counts"), [("ok", [1]), ("info", [0, 1]), ("fail", [0])])
def test_a_change_counts_as_its_outcome_says(outcome, counts):
    assert [count for count in range(3) if checked([], [1] * count, outcome).outcome != "invalid"] == counts


def test_the_change_of_a_callee_counts_too_and_nothing_else_does():
    assert checked([], [1, 7], peer="u").problems == (
        "u: -1 (entry 0) was acknowledged, and is lost",
        "t: 7 counts, but no client requested it",
    )


@pytest.mark.parametrize(
    "notes",
    [
        [KILL],
        [tally("handed over"), RESTART, KILL],
        [NO_DISK, tally("handed over", cause="lease"), KILL],
        [fault("disk-stall"), tally("handed over", cause="lease"), KILL],
        [NO_DISK, CUT, STOP],
        [CUT, STOP, fault("directory-lost")],
        [tally("saved"), failover(5)],
    ],
)
def test_a_documented_loss_is_excused(notes):
    assert checked(notes, []).problems == ()
    assert checked(notes, [1, 1]).outcome == "invalid"


@pytest.mark.parametrize(
    "notes",
    [
        [CUT],
        [("exit", "n2", "killed")],
        [tally("saved"), KILL],
        [RESTART, KILL],
        [tally("taken over", "n2", 2), KILL],
        [MERGE, tally("saved", "n2", 2, merges=[1]), KILL],
        [CUT, STOP, KILL],
        [NO_DISK, CUT, HEAL, STOP],
        [tally("saved"), failover(15)],
        [tally("handed over", cause="lease"), KILL],
        [tally("handed over", cause="lease"), tally("taken over", fence=2), KILL],
    ],
)
def test_no_other_loss_is_excused(notes):
    assert checked(notes, []).problems == ("t: 1 (entry 0) was acknowledged, and is lost",)


@pytest.mark.parametrize("proof", ["saved", "taken over"])
def test_a_state_is_offered_again_only_until_its_merge_is_saved(proof):
    notes = [OFFER, MERGE, OFFER, MERGE, tally(proof, "n2", 2, merges=[1])]
    assert checked(notes, [1]).summary.startswith("1 merges;")
    assert "offered again" in checked([*notes, OFFER], [1]).problems[0]


@pytest.mark.parametrize(("since_s", "is_excused"), [(5, True), (15, False)])
def test_a_failover_excuses_later_changes_only_of_an_owner_that_it_has_lost(since_s, is_excused):
    neighbour = "tally", "u", RESTART[2]
    verdict = checked([neighbour, failover(since_s), RESTART, tally("added", fence=2)], [])
    assert (not verdict.problems) == is_excused


def test_a_kill_excuses_a_state_that_was_on_its_way_to_the_disk():
    assert checked([tally("handed over", cause="lease"), KILL], [], gap_s=1).problems == ()


@pytest.mark.parametrize("has_session", [True, False])
def test_a_node_without_a_disk_is_not_cut_off_once_it_has_its_session_back(has_session):
    verdict = checked([NO_DISK, CUT, HEAL, ("closing", "n1", has_session), STOP], [], gap_s=1)
    assert bool(verdict.problems) == has_session


@pytest.mark.parametrize(("outcome", "counts"), [("ok", [0]), ("info", [0, 1]), ("fail", [1])])
def test_a_deleted_change_counts_as_the_outcome_of_the_deletion_says(outcome, counts):
    notes = [("delete", outcome), RESTART]
    assert [count for count in range(3) if not checked(notes, [1] * count).problems] == counts


@pytest.mark.parametrize(
    "notes",
    [
        [("delete", "info"), tally("taken over", fence=2)],
        [("delete", "ok"), RESTART, tally("added", fence=2), tally("taken over", fence=3, ids=())],
    ],
)
def test_a_deletion_excuses_nothing_if_it_had_no_effect_or_was_over(notes):
    assert checked(notes, []).problems == ("t: 1 (entry 0) was acknowledged, and is lost",)


def test_a_change_that_no_client_has_requested_counts_at_most_once_and_once_if_it_was_saved():
    added, saved = tally("added", ids=[9], own=True), tally("saved", ids=[1, 9])
    for notes, counts in (([added], [0, 1]), ([added, saved, ("counted", "t", [])], [1])):
        assert [count for count in range(3) if not checked(notes, [1] + [9] * count).problems] == counts


def test_no_state_may_be_parked_at_the_last_look():
    waiting, none = ("parked", None, {"n1": 0, "n2": 2}), ("parked", None, {"n1": 0, "n2": 0})
    assert checked([waiting, none], [1]).valid
    assert checked([waiting], [1]).problems == ("n2 still has 2 parked states after the heal (entry 3)",)


@pytest.mark.parametrize(("gap_s", "is_excused"), [(1, True), (10, False)])
def test_an_owner_that_a_failover_has_lost_may_start_only_until_its_lease_ends(gap_s, is_excused):
    verdict = checked([failover(0.5), RESTART, tally("added", fence=2)], [], gap_s=gap_s)
    assert (not verdict.problems) == is_excused


@pytest.mark.parametrize(
    ("cause", "fence", "is_excused"), [("move", 1, True), ("move", 2, False), ("lease", 1, False)]
)
def test_the_state_of_a_move_that_was_called_off_is_only_in_memory(cause, fence, is_excused):
    notes = [tally("handed over", cause=cause), tally("taken over", fence=fence), KILL]
    assert (checked(notes, []).problems == ()) == is_excused


@pytest.mark.parametrize(
    ("ownership", "from_memory", "is_excused"), [(1, True, True), (1, False, False), (2, True, False)]
)
def test_only_a_new_instance_of_the_same_ownership_may_begin_with_an_unsaved_state(
    ownership, from_memory, is_excused
):
    notes = [
        tally("taken over", ids=(), ownership=1),
        tally("added"),
        tally("handed over", cause="move"),
        tally("taken over", fence=2, ownership=ownership, from_memory=from_memory),
        tally("added", fence=2, ids=(2,)),
        KILL,
    ]
    assert (checked(notes, []).problems == ()) == is_excused


ABLE, FAILING, LEASELESS = pulse(), pulse(has_written=False), pulse(has_written=False, has_lease=False)
PAUSED = "idle", None, None


def test_moves_that_are_called_off_do_not_put_off_the_duty_to_save():
    called_off = [tally("handed over", cause="move"), tally("taken over", ownership=1, from_memory=True)]
    notes = [tally("taken over", ids=(), ownership=1), tally("added"), *[ABLE, *called_off] * 12, KILL]
    assert checked(notes, [], gap_s=0.3).problems


@pytest.mark.parametrize(
    ("notes", "is_excused"),
    [
        ([ABLE] * 6, True),
        ([ABLE] * 7, False),
        ([ABLE] * 7 + [FAILING], False),
        ([pulse("n2")] * 9, True),
        ([ABLE] * 4 + [FAILING] * 5 + [ABLE] * 2, True),
        ([ABLE] * 4 + [FAILING] * 5 + [ABLE] * 3, False),
        ([ABLE] * 4 + [PAUSED] * 5 + [ABLE] * 2, True),
        ([ABLE, tally("handed over", cause="move"), *[ABLE] * 7], True),
        ([LEASELESS] * 2, True),
        ([LEASELESS] * 3, False),
        ([NO_DISK, *[LEASELESS] * 9], True),
        ([*[LEASELESS] * 9, ABLE], True),
    ],
)
def test_a_kill_excuses_a_change_only_until_the_node_had_to_save_or_park_it(notes, is_excused):
    assert (checked([*notes, KILL], [], gap_s=1).problems == ()) == is_excused


def test_the_end_of_a_lease_parks_no_change_that_is_made_after_its_return():
    history = History()
    for time_s in range(3):
        history.note(time_s, "world", *LEASELESS)
    invoked = history.invoke(2.1, 0, "add", "t", {"id": 1})
    history.note(2.1, "world", *tally("added"))
    history.complete(2.1, invoked, "ok")
    history.note(2.2, "world", *KILL)
    assert check_merges(history, {"t": []}).problems == ()


@pytest.mark.parametrize(
    ("outcome", "event", "is_excused"),
    [("ok", KILL, False), ("ok", failover(0), True), ("ok", failover(5), False), ("info", KILL, True)],
)
def test_without_reconcile_a_reply_proves_the_save(outcome, event, is_excused):
    assert (checked([event], [], outcome, saves_first=True).problems == ()) == is_excused


@pytest.mark.parametrize(
    ("notes", "final"), [([], [1]), ([tally("taken over", fence=2)], []), ([OFFER, MERGE], [])]
)
def test_a_change_that_was_undone_is_in_no_later_state(notes, final):
    undoing = [tally("undone"), tally("handed over")]
    assert checked([*undoing, RESTART], [], "info").problems == ()
    (problem,) = checked([*undoing, *notes], final, "info").problems
    assert "was undone (entry 3)" in problem


def creation(outcome, id_=5):
    return "create", outcome, {"id": id_}


@pytest.mark.parametrize(("outcome", "counts"), [("ok", [1]), ("info", [0, 1]), ("fail", [0])])
def test_a_first_state_counts_as_its_outcome_says(outcome, counts):
    notes = [("delete", "ok"), RESTART, creation(outcome), KILL]
    assert [count for count in range(3) if not checked(notes, [5] * count).problems] == counts


@pytest.mark.parametrize(
    ("removal", "ids", "is_valid"), [("ok", [5], True), ("ok", [], False), ("info", [], True)]
)
def test_a_start_needs_the_first_state_even_if_that_is_deleted_later(removal, ids, is_valid):
    first = [("delete", removal), creation("ok"), tally("taken over", fence=2, ids=ids)]
    second = [("delete", "ok"), creation("ok", 6), tally("taken over", fence=3, ids=[6])]
    assert checked([*first, *second], [6]).valid == is_valid
    assert "5 (entry 5) was deleted" in "".join(checked([*first, *second], [5, 6]).problems)
