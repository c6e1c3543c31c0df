"""`quorate jepsen check` says "valid" only if it has understood and checked the history, and says what it has ignored."""

import json
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest

from quorate.cli import main
from quorate.cli.jepsen import NO_VERDICT

VALID, INVALID, UNKNOWN = 0, 1, 2
Entry = tuple[object, str, str, object]
Check = Callable[..., tuple[int, str]]


def done(f: str, asked: object, reply: object = None, type_: str = "ok", process: object = 0) -> list[Entry]:
    return [(process, "invoke", f, asked), (process, type_, f, asked if reply is None else reply)]


def as_json(entries: Sequence[Entry]) -> str:
    return json.dumps([dict(zip(("process", "type", "f", "value"), one, strict=True)) for one in entries])


def as_dumped(entries: Sequence[Entry]) -> str:
    return "\n".join(
        json.dumps({"index": n, "time_ns": n, "key": None} | one)
        for n, one in enumerate(json.loads(as_json(entries)))
    )


def as_edn(entries: Sequence[Entry]) -> str:
    return "\n".join(
        f"{{:process {json.dumps(process)} :type :{type_} :f :{f} :value {json.dumps(value)}}}"
        for process, type_, f, value in entries
    ).replace("null", "nil")


@pytest.fixture
def check(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Check:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", sys.path.copy())

    def run(
        history: Sequence[Entry] | str, *options: str, model: str = "cas-register", command: str = "check"
    ) -> tuple[int, str]:
        Path("history").write_text(history if isinstance(history, str) else as_edn(history))
        code = main(["jepsen", command, "history", "--model", model, *options])
        told = capsys.readouterr()
        return code, " ".join((told.out + told.err).split())

    return run


TWO_WRITES = done("write", 1) + done("write", 2)
TWO_KEYS = done("write", [0, 1]) + done("write", [1, 5])

# -- [key value] -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("form", [as_edn, as_json])
def test_pairs_are_split_by_key(check: Check, form: Callable[[Sequence[Entry]], str]) -> None:
    code, told = check(form(TWO_KEYS + done("read", [0, None], [0, 1])))
    assert code == VALID and "3 answered operations of 2 keys" in told
    code, told = check(form(TWO_KEYS + done("read", [0, None], [0, 5])))
    assert code == INVALID and "0: read 5, but the register can only be 1 here" in told


@pytest.mark.parametrize(
    ("history", "model", "expected"),
    [
        (TWO_KEYS + done("cas", [0, [1, 2]]), "cas-register", VALID),
        (TWO_KEYS + done("cas", [0, [5, 2]]), "cas-register", INVALID),
        (done("write", 1) + done("cas", [1, [2, 3]]) + done("read", None, [2, 3]), "cas-register", VALID),
        (TWO_KEYS + done("read", None, [1, 5]), "cas-register", VALID),
        (TWO_KEYS + done("read", None, [0, 1]), "cas-register", UNKNOWN),
        (done("cas", [None, 1]) + done("cas", [1, 2]), "cas-register", VALID),
        (TWO_KEYS + done("read", [0, None], "timeout", "info") + done("read", [1, None], [1, 5]), "cas-register", VALID),
        (done("put", ["a", "x"]) + done("put", ["b", "y"]) + done("get", ["a", None], ["a", "x"]), "kv", VALID),
        (done("acquire", [0, None]) + done("acquire", [1, None]), "mutex", VALID),
        (TWO_KEYS + done("read", [0, None], [1, 5]), "cas-register", NO_VERDICT),
    ],
    ids=["cas", "wrong cas", "plain cas to a pair", "register of pairs", "stale pair", "only plain cas", "error as value", "kv", "mutex", "other key"],
)  # fmt: skip
def test_the_values_show_their_form(check: Check, history: list[Entry], model: str, expected: int) -> None:
    assert check(history, model=model)[0] == expected


@pytest.mark.parametrize(
    ("history", "split", "plain"),
    [
        (TWO_KEYS + done("read", [0, 1]), VALID, INVALID),
        (TWO_KEYS + done("read", None, type_="info", process=1) + done("read", None, [0, 1]), VALID, INVALID),
        (TWO_KEYS + done("read", None, [0, 5]), INVALID, INVALID),
        (TWO_KEYS + done("cas", [[1, 5], [2, 2]]), INVALID, VALID),
        (done("write", 1) + done("read", [0, None], 1), NO_VERDICT, VALID),
    ],
)
def test_what_can_be_read_both_ways_needs_the_option(
    check: Check, history: list[Entry], split: int, plain: int
) -> None:
    code, told = check(history)
    assert code == UNKNOWN and "--independent or --no-independent" in told
    assert (check(history, "--independent")[0], check(history, "--no-independent")[0]) == (split, plain)


# -- completions without an invocation ---------------------------------------------------------------------


@pytest.mark.parametrize("form", [as_edn, as_json, as_dumped])
@pytest.mark.parametrize(
    ("process", "type_"), [(1, "ok"), ("1", "ok"), ("c1", "ok"), ("c1", "fail"), (1, "info")]
)
def test_a_completion_needs_its_invocation(
    check: Check, form: Callable[[Sequence[Entry]], str], process: object, type_: str
) -> None:
    code, told = check(form([*TWO_WRITES, (process, type_, "read", 1)]))
    assert code == NO_VERDICT and "completes 'read', but has no operation in progress" in told


# -- nothing was checked -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("history", "options", "why"),
    [
        ("[]", (), "nothing to check"),
        (done("write", 1, type_="fail") + done("write", 2, type_="info"), (), "nothing to check"),
        (done("cas", [1, 2], type_="fail"), ("--rules", "porcupine"), "no operation succeeded"),
        (TWO_WRITES + done("get", None, 1), (), "does not support 1 'get'"),
        (TWO_WRITES + done("read", None, 2) + done("final-read", None, 1), (), "does not support 1 'final-read'"),
        (TWO_WRITES + done("delete", None) + done("read", None, 2), (), "does not support 1 'delete'"),
        (done("put", 1) + done("read", None, 1), (), "does not support 1 'put'"),
        (TWO_WRITES + done("read", None), (), "--rules porcupine"),
        (TWO_WRITES + done("read", None, type_="info"), (), "none of 1 succeeded"),
        (as_edn(TWO_WRITES + done("read", None, 1)).replace(":value", ":v"), ("--rules", "porcupine"), "another field"),
    ],
    ids=["empty", "no success", "only failures", "other reads", "some other reads", "other writes", "only other writes", "null", "unanswered", "other field"],
)  # fmt: skip
def test_what_proves_nothing_is_unknown(
    check: Check, history: list[Entry] | str, options: tuple[str, ...], why: str
) -> None:
    code, told = check(history, *options)
    assert code == UNKNOWN and why in told


@pytest.mark.parametrize(
    ("of_key_1", "expected"),
    [
        (done("write", [1, 5]) + done("read", [1, None]), UNKNOWN),
        (done("read", [1, None]) + done("write", [1, 5]), VALID),
        (done("write", [1, 5], type_="info", process=1) + done("read", [1, None]), VALID),
        (done("write", [1, 5]) + done("read", [1, None], type_="info"), VALID),
    ],
    ids=["null after a write", "null before it", "null after an unknown write", "unanswered"],
)
def test_a_key_whose_reads_were_all_ignored_is_named(
    check: Check, of_key_1: list[Entry], expected: int
) -> None:
    code, told = check(done("write", [0, 1]) + done("read", [0, None], [0, 1]) + of_key_1)
    assert code == expected and "no read was checked of the key '1'" in told


def test_writes_alone_are_valid_with_a_warning(check: Check) -> None:
    code, told = check(TWO_WRITES)
    assert code == VALID and "none of them reads, so any order fits" in told


def test_a_report_has_the_same_verdicts(check: Check) -> None:
    both_ways = TWO_KEYS + done("read", [0, 1])
    assert check(both_ways, command="report")[0] == UNKNOWN
    assert check(both_ways, "--independent", command="report")[0] == VALID
    deleted = TWO_WRITES + done("delete", None) + done("read", None, 2)
    assert check(deleted, command="report")[0] == UNKNOWN
    assert check(deleted, "--ignore", "delete", command="report")[0] == VALID


def test_a_read_of_null_is_checked_by_the_other_rules(check: Check) -> None:
    assert check(TWO_WRITES + done("read", None), "--rules", "porcupine")[0] == INVALID


def test_an_unknown_read_does_not_excuse_a_stale_one(check: Check) -> None:
    assert check(TWO_WRITES + done("get", None, 2) + done("read", None, 1))[0] == INVALID


def test_the_output_counts_what_was_ignored(check: Check) -> None:
    history = TWO_WRITES + done("read", None, 2) + done("read", None) * 2 + done("write", 3, type_="fail")
    history += done("read", None, type_="info") + done("stats", None, 7)
    assert check(history)[0] == UNKNOWN
    code, told = check(history, "--ignore", "stats")
    assert code == VALID
    assert (
        "ignored 5 operations: 1 failed, so they had no effect 1 tried to read, but got no reply 2 read null"
        in told
    )
    assert told.endswith("1 'stats', which the model cas-register does not support")
    ignored = json.loads(check(history, "--json")[1])["ignored"]
    counts = {one["reason"]: one["count"] for one in ignored}
    assert counts == {"failed": 1, "unanswered": 1, "null": 2, "unsupported": 1}
