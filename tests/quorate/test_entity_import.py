"""`quorate entities CLASS --import`, against real nodes."""

import asyncio
import io
import json
import re
import shutil
import subprocess
import tracemalloc
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import quorate
from quorate.cli import json_documents
from quorate.cli.entity_import import Import
from quorate.cli.failures import FAILED, UNREACHABLE, USAGE
from quorate.core import TooLarge
from tests.support import run

from . import test_entity_commands as commands

url, typed = commands.url, commands.typed
LINES = [{"key": key, "state": {"to": [{"name": "Zoë\u2028"}]}, "version": 0} for key in "ab"]
VALUES = [1234567890123456789, datetime(2030, 1, 1, tzinfo=ZoneInfo("Europe/Berlin")), Decimal("9.90"), 2.0]
TEXT = "".join(json.dumps(one, ensure_ascii=False) + "\n" for one in LINES)


def read(data):
    async def send(lines):
        sent.extend(map(json.loads, lines))
        return [["changed", ""]] * len(lines)

    sent = []
    asyncio.run(Import(dry_run=False).run(io.BytesIO(data), send))
    return sent


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_file_is_read_as_editors_and_jq_save_it(encoding):
    pretty = "\n".join(json.dumps(one, indent=2) for one in LINES)
    for text in (TEXT, TEXT.strip(), pretty, *(TEXT.replace("\n", end) for end in ("\r\n", "\r", " \n\n  "))):
        assert read(text.encode(encoding)) == LINES


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32", "cp1252"])
def test_another_encoding_is_named_as_the_cause(encoding, capsys):
    assert read(TEXT.encode(encoding, "replace")) == []
    assert capsys.readouterr().err.startswith("line 1: refused: it is not UTF-8, but in another encoding")


def joined(lines, **options):
    return "\n".join(json.dumps(one, **options) for one in lines)


LAYOUTS = pytest.mark.parametrize(
    ("write", "indent"), [(write, indent) for write in (joined, json.dumps) for indent in (None, 0, 2)]
)
TEXTS = st.text('{}[],:"\\\n é\ufeff', max_size=6)
JSON = st.recursive(
    TEXTS | st.none(), lambda inner: st.lists(inner) | st.dictionaries(TEXTS, inner), max_leaves=8
)


def between(value):
    return [LINES[0], {"key": "c", "version": 0, "state": {"a": value}}, LINES[1]]


@LAYOUTS
def test_arrays_and_many_lines_are_read(write, indent, capsys):
    lines = between([LINES[0] | {"key": "no entity"}])
    assert read(write(lines, indent=indent).encode()) == lines
    assert read(b"\n".join(write([one], indent=indent).encode("utf-8-sig") for one in lines)) == lines
    assert not capsys.readouterr().err


@pytest.mark.long
@settings(max_examples=200, deadline=None)
@given(JSON, st.sampled_from([joined, json.dumps]), st.integers(1, 9), st.randoms(use_true_random=True))
def test_spaces_and_the_size_of_reads_mean_nothing(value, write, size, random):
    tokens = re.findall(r'"(?:\\.|[^"])*"|\w+|\S', write(between(value), ensure_ascii=False))
    text = "".join(token + random.choice(["", "", "\n", "\n  ", "\n\n"]) for token in tokens)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(json_documents, "READ_CHARACTERS", size)
        assert read(text.encode()) == between(value)


@pytest.mark.parametrize("form", ["%s\n%s\n%s\n", "[\n%s,\n%s,\n%s\n]"])
@pytest.mark.parametrize("indent", [None, 1])
def test_an_object_that_is_cut_anywhere_ends_the_import(form, indent, capsys):
    first, whole, last = (json.dumps(one, indent=indent) for one in between([{"b": "\\"}, 1]))
    for end in range(1, len(whole)):
        assert read((form % (first, whole[:end], last)).encode()) == LINES[:1]
        (refusal,) = capsys.readouterr().err.splitlines()
        assert refusal.endswith("Nothing from here on is imported")


@LAYOUTS
def test_a_mistake_is_named_by_its_line_and_column(write, indent, capsys):
    text = write(between([True]), indent=indent).replace("true", "True")
    before = text.partition("True")[0].split("\n")
    assert read(text.encode()) == LINES[:1]
    assert f"invalid JSON in line {len(before)}, column {len(before[-1]) + 1}:" in capsys.readouterr().err


@pytest.mark.parametrize("form", ["%s\n%s", "[%s,\n%s]"])
@pytest.mark.parametrize("space", [" ", "\n"])
def test_a_surplus_brace_does_not_import_half_a_state(form, space, capsys):
    damaged = '{"key": 1, "version": 0, "state": {"a": {}}}' + space + ', "b": 2}}'
    assert read((form % (damaged, json.dumps(LINES[0]))).encode()) == []
    assert re.match("line 1.*: refused: invalid JSON", capsys.readouterr().err)


def test_an_array_with_other_items_or_without_its_end_says_so(capsys):
    assert read(json.dumps([*LINES, None]).encode()) == LINES[:1]
    assert "expecting another object" in capsys.readouterr().err
    assert read(json.dumps(LINES)[:-1].encode()) == LINES[:1]
    assert re.match("line 1, item 2: refused: .* may be cut short", capsys.readouterr().err)


def test_text_below_the_objects_costs_none_of_them(capsys):
    assert read(TEXT.encode() + b"2 exported") == LINES
    assert capsys.readouterr().err.startswith("line 3: refused: invalid JSON")


@LAYOUTS
def test_deep_nesting_is_refused(write, indent, capsys):
    text = write(between(True), indent=indent).replace("true", "[" * 500_000 + "]" * 500_000)
    assert read(text.encode()) == LINES[:1]
    (refusal,) = capsys.readouterr().err.splitlines()
    assert "refused: it is nested too deeply" in refusal


@LAYOUTS
def test_a_huge_object_is_refused_in_bounded_memory(write, indent, capsys, monkeypatch):
    monkeypatch.setattr(json_documents, "HELD_CHARACTERS", 300_000)
    data = write(between(["x" * 3_000_000, *[{"b": "x" * 30_000}] * 100]), indent=indent).encode()
    tracemalloc.start()
    try:
        assert read(data) == LINES[:1]
        assert tracemalloc.get_traced_memory()[1] < 2_000_000
    finally:
        tracemalloc.stop()
    (refusal,) = capsys.readouterr().err.splitlines()
    assert "refused: it is over 8 MiB" in refusal


def test_the_limit_is_for_each_item_without_its_indentation(capsys):
    data = json.dumps([*between("x" * 9_000_000), LINES[0] | {"key": "d"}])
    assert [one["key"] for one in read(data.replace('"d"', " " * 9_000_000 + '"d"').encode())] == [*"abd"]
    assert "line 1, item 2: refused: it is over 8 MiB" in capsys.readouterr().err


def test_a_line_that_no_request_can_carry_ends_no_import(capsys):
    async def send(lines):
        if (size_bytes := sum(map(len, lines))) > 90:
            raise TooLarge("too large", size_bytes=size_bytes, limit_bytes=90)
        return [["changed", ""]] * len(lines)

    job = Import(dry_run=False)
    asyncio.run(job.run(io.BytesIO(joined(between([*range(100)] * 10)).encode()), send))
    assert job.summary() == "2 changed, 1 refused"
    assert re.match("line 2: refused: .*import_state", capsys.readouterr().err)


def test_each_bad_line_is_named_and_the_others_are_sent(capsys):
    assert read((2 * TEXT).encode() + b'{"a": 1, "a": 2}\n{"\xe9": 1}\n[7]') == LINES
    causes = {3: "line 1 has", 4: "line 2 has", 5: "twice", 6: "UTF-8", "7, item 1": "expecting an object"}
    for (number, cause), line in zip(causes.items(), capsys.readouterr().err.splitlines(), strict=True):
        assert line.startswith(f"line {number}: refused")
        assert cause in line


def test_a_number_that_would_be_rounded_is_refused(capsys):
    assert read(b'{"key": 1, "state": {"a": 1.123456789012345678}, "version": 0}') == []
    assert '{"$decimal": "1.123456789012345678"}' in capsys.readouterr().err


def test_lines_without_an_answer_count_as_unknown():
    async def send(lines):
        raise TimeoutError

    job = Import(dry_run=False)
    with pytest.raises(TimeoutError):
        asyncio.run(job.run(io.BytesIO(TEXT.encode()), send))
    assert (job.summary(), job.exit_code()) == ("2 unknown", UNREACHABLE)


@dataclass
class Cents:
    cents: Any = None


@dataclass
class Total:
    total: Any = None


class Old(quorate.Durable[Cents], name="order"):
    def add(self) -> Any:
        self.state.cents = [*(self.state.cents or VALUES), 1]
        return self.state.cents


class New(quorate.Durable[Total], name="order"):
    state_version = 1

    def upgrade(self, old):
        old.state["total"] = old.state.pop("cents")

    def add(self) -> None:
        self.state.total.append(2)


def converted_back(line):
    if not (jq := shutil.which("jq")):
        return line | {"version": 0, "state": {"cents": line["state"]["total"]}}
    (program,) = re.findall(
        "jq -c '(select.*)'", (Path(__file__).parents[2] / "docs/data.md").read_text("utf-8")
    )
    return json.loads(subprocess.check_output([jq, "-c", program], input=json.dumps(line), text=True))


@pytest.mark.long
def test_a_migration_is_rolled_back_as_the_manual_says(url, typed, tmp_path):
    async def imported(line, *options, **more):
        (file := tmp_path / "orders.jsonl").write_text(json.dumps(line))
        return await typed("order", "--import", str(file), *options, **more)

    async def main():
        for kind in (Old, New):
            async with commands.running(url, exports=[kind], listen_host="127.0.0.1") as node:
                await node.entity(kind, 7).within(60).call(kind.add)
        async with commands.running(url, exports=[Old], listen_host="127.0.0.1") as node:
            line = json.loads(await typed("order", "--export", "--show", "7"))
            assert list(line) == ["key", "state", "version", "reminders", "omitted"]
            assert "--exact" in await imported(line, code=FAILED)
            line = json.loads(await typed("order", "--export", "--exact"))
            assert "line 1: refused: 7: it has version 1" in await imported(line, code=FAILED)
            assert "no field 'total'" in await imported(line | {"version": 0}, code=FAILED)
            line = converted_back(line)
            assert await imported(line, "--dry-run") == "dry run: 1 changed\n"
            assert await imported(line) == "1 changed\n"
            assert json.loads(await imported(line, "--json"))["unchanged"] == 1
            assert repr(await node.entity(Old, 7).within(60).call(Old.add)) == repr([*VALUES, 1, 2, 1])
            assert "imported before" in await imported(line, "--overwrite")
        assert "no running node" in await imported(line, code=FAILED)
        assert "need --import" in await typed("order", "--delete", "7", "--dry-run", code=USAGE)

    run(main())


@pytest.mark.long
def test_a_state_whose_json_exceeds_a_request_is_imported(url, typed, tmp_path):
    values = ["small", "\0" * 800_000]
    lines = [{"key": key, "version": 0, "state": {"cents": [one]}} for key, one in enumerate(values)]
    (file := tmp_path / "orders.jsonl").write_text(joined(lines))

    async def main():
        async with commands.running(url, exports=[Old], listen_host="127.0.0.1") as node:
            assert await typed("order", "--import", str(file), "--create") == "2 created\n"
            for key, one in enumerate(values):
                assert (await node.entities(Old).show(key)).state == {"cents": [one]}

    run(main())
