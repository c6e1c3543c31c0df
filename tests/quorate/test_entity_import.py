"""`quorate entities CLASS --import`, against real nodes."""

import asyncio
import io
import json
import re
import shutil
import subprocess
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest

import quorate
from quorate.cli.entity_import import Import
from quorate.cli.failures import FAILED, UNREACHABLE, USAGE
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


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_is_read_as_editors_and_jq_save_it(encoding):
    pretty = "\n".join(json.dumps(one, indent=2) for one in LINES)
    for text in (TEXT, TEXT.strip(), pretty, *(TEXT.replace("\n", end) for end in ("\r\n", "\r", " \n\n  "))):
        assert read(text.encode(encoding)) == LINES


def test_each_bad_line_is_named_and_the_others_are_sent(capsys):
    assert read(b'{"key": \n' + (2 * TEXT).encode() + b'{"a": 1, "a": 2}\n{"\xe9": 1}\n[]') == LINES
    causes = {1: "invalid JSON", 4: "line 2 has", 5: "line 3 has", 6: "twice", 7: "UTF-8", 8: "jq -c"}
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
