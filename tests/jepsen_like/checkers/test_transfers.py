"""`check_transfers` on small banks. Wallet a pays b 5 cents; a journal is written as "debit 1, reminder 1"."""

import pytest

from quorate.jepsen_like.checkers.transfers import check_transfers, check_variety
from quorate.jepsen_like.history import History

CENTS = {"debit": -5, "credit": 5, "refund": 5}


def pay(outcome="ok", fate="accepted", remind_s=None):
    return "pay", outcome, {"to": "b", "cents": 5, "fate": fate, "remind_s": remind_s}


def close(outcome="ok"):
    return "close", outcome, {"fate": "accepted"}


def asked(*operations):
    history = History()
    for id_, (f, outcome, value) in enumerate(operations, 1):
        history.complete(id_, history.invoke(id_, id_, f, "a", {"id": id_, **value}), outcome)
    return history


def life(wallet, text, closed_s=None):
    journal = [
        {"kind": kind, "id": int(id_), "cents": CENTS.get(kind, 0), "version": 2, "stamp": int(id_)}
        | {"confirmed": f"reminder {id_}" in text}
        for kind, id_ in map(str.split, filter(None, text.split(",")))
    ]
    return {
        "wallet": wallet,
        "closed_s": closed_s,
        "version": 2,
        "cents": sum(entry["cents"] for entry in journal),
        "stamps": len(journal),
        "totals": {"entries": len(journal), "stamps": len(journal)},
        "journal": journal,
    }


def lives(wallet, text):
    """A bar ends a life. The newest comes first, so the checker has to sort them."""
    *closed, last = text.split("|")
    return [life(wallet, last), *(life(wallet, one, at_s) for at_s, one in enumerate(closed))]


def problems(history, statements):
    return " ".join(check_transfers(history, statements).problems)


@pytest.mark.parametrize(
    ("operations", "a", "b"),
    [
        ([pay(), pay("info"), pay("info"), pay("fail")], "debit 1, debit 2", "credit 1, credit 2"),
        ([pay(), pay()], "debit 2, debit 1", "credit 2, credit 1"),
        ([pay(fate="receiver refuses", remind_s=1)], "debit 1, refund 1", ""),
        ([pay(fate="receiver refuses at first")] * 2, "debit 1, debit 2, refund 1", "credit 2"),
        ([pay(remind_s=0)], "debit 1, reminder 1", "credit 1"),
        ([pay(remind_s=1), close(), pay()], "debit 1, close 2|debit 3", "credit 1, credit 3"),
        ([pay(fate="receiver refuses"), close()], "debit 1, close 2|refund 1", ""),
    ],
)
def test_right_journals_are_valid(operations, a, b):
    assert check_transfers(asked(*operations), [*lives("a", a), *lives("b", b)])


@pytest.mark.parametrize(
    ("operations", "a", "b", "problem"),
    [
        ([pay()], "", "", "acknowledged, but has no effect"),
        ([pay()], "debit 1", "", "changed by -5 cents"),
        ([pay("info")], "", "credit 1", "needs one debit and one credit"),
        ([pay(), pay()], "debit 1, debit 2", "credit 1, credit 1", "has: debit, credit, credit"),
        ([pay()], "debit 1, debit 1", "credit 1, credit 1", "needs one debit"),
        ([pay()], "debit 1, credit 1", "", "credit of 5 in a, not of 5 in b"),
        ([pay()], "debit 1, refund 1", "", "needs one debit and one credit"),
        ([pay(fate="receiver refuses")], "debit 1", "credit 1", "needs one debit and one refund"),
        ([pay(fate="receiver refuses at first")], "debit 1, refund 1", "credit 1", "one credit or refund"),
        ([pay("fail")], "debit 1", "credit 1", "has failed, but"),
        ([pay("info", "sender fails", 1)], "reminder 1", "", "has failed, but"),
        ([], "debit 1", "credit 1", "no client has asked"),
        ([pay(), pay()], "debit 1, debit 2", "credit 2, credit 1", "in the other order"),
        ([pay(), close(), pay()], "debit 1, close 2|debit 3", "credit 3, credit 1", "in the other order"),
        ([pay(remind_s=0)], "debit 1", "credit 1", "has not run"),
        ([pay(remind_s=1)], "debit 1, reminder 1, reminder 1", "credit 1", "2 effects of a reminder"),
        ([pay(remind_s=1), close()], "debit 1, close 2|reminder 1", "credit 1", "outlived its wallet"),
        ([pay("ok", "receiver refuses", 1)], "debit 1, refund 1, reminder 1", "", "after it was cancelled"),
        ([close()], "", "", "acknowledged, but has no effect"),
        ([close()], "close 1", "", "exactly one life"),
        ([close()], "close 1|close 1|", "", "exactly one life"),
    ],
)
def test_wrong_journals_are_invalid(operations, a, b, problem):
    assert problem in problems(asked(*operations), [*lives("a", a), *lives("b", b)])


@pytest.mark.parametrize(
    ("damage", "problem"),
    [
        (lambda one: one.pop("stamps"), "the field stamps"),
        (lambda one: one["totals"].pop("stamps"), "the field totals.stamps"),
        (lambda one: one["journal"][0].pop("stamp"), "the field journal[0].stamp"),
        (lambda one: one["totals"].update(entries=3), "the field totals.entries"),
        (lambda one: one.update(cents=0), "the field cents"),
        (lambda one: one["journal"][0].update(confirmed=False), "has lost the change"),
    ],
)
def test_a_lost_field_is_found(damage, problem):
    damage(a := life("a", "debit 1, reminder 1"))
    assert problem in problems(asked(pay(remind_s=1)), [a, life("b", "credit 1")])


@pytest.mark.parametrize(("seen", "kept"), [("", True), ("debit 1", True), ("debit 1, debit 2", False)])
def test_what_a_client_has_read_must_be_kept(seen, kept):
    history = asked(pay(), pay("info"))
    history.complete(9, history.invoke(9, 9, "read", "a"), "ok", life("a", seen))
    assert check_transfers(history, [life("a", "debit 1"), life("b", "credit 1")]).valid == kept


def test_a_run_without_effects_or_variety_proves_nothing():
    assert check_transfers(asked(pay("info")), []).outcome == "unknown"
    verdict = check_variety(asked(pay()), [life("a", "debit 1"), life("b", "credit 1")])
    assert verdict.outcome == "unknown"
    assert "the run had no rollbacks" in verdict.problems
    assert "the run had no credits" not in verdict.problems
