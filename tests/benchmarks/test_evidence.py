"""The generated parts of the evidence page and of the README."""

import re
import shutil
from xml.etree import ElementTree

import pytest

from benchmarks import __main__ as command
from benchmarks.__main__ import chosen
from benchmarks.evidence import (
    CHART,
    CHARTED,
    GENERATED,
    LINES,
    PAGE,
    QUOTED,
    README,
    ROWS,
    Record,
    published,
)
from benchmarks.harness import OURS, UNFINISHED, Result
from benchmarks.site import CHECKOUT

FILES = (PAGE, README, CHART)
CONDITIONS = "Machine: 2 cores, load average 0.5 before the run.\nPeers: etcd 3.4."


@pytest.fixture
def root(tmp_path):
    (tmp_path / CHART.parent).mkdir(parents=True)
    for file in FILES:
        shutil.copy(CHECKOUT / file, tmp_path / file)
    return tmp_path


def texts(root):
    return [(root / file).read_text() for file in FILES]


def written(root, record, rows, theirs):
    rounds = {OURS: [1234], "peer": [theirs]}
    record.add([Result(row, one, rounds, 1) for row in chosen(rows) for one in row.figures])
    record.write(root)
    return texts(root)


def test_the_readme_and_its_chart_show_the_figures_of_the_page(root):
    Record.read(root).write(root)

    assert texts(root) == texts(CHECKOUT)
    assert {*CHARTED, *QUOTED} <= set(ROWS)


def test_the_pages_get_their_lines_without_targets_and_with_ratios_that_point_one_way(root):
    page, readme, chart = written(root, Record(CONDITIONS), ROWS, 617)

    assert "| 1,200/s | peer 620/s | 2 | `register` |" in page
    assert "| 1,200 s | peer 620 s | 0.5 | `owner-killed` |" in page
    assert "| Raft | 1,200 s | peer 620 s |\n" in readme
    assert [one.text for one in ElementTree.fromstring(chart)].count("peer 620/s") == len(CHARTED)
    assert page.count("peer 620") == len(LINES)
    assert all(page.count(f"| {row.method} |") == 1 for row in chosen(ROWS))
    assert "target" not in GENERATED.search(page)[0]
    assert set(re.findall(r"\b[Aa]s (?:in )?`([\w-]+)`", page)) <= set(ROWS)
    for old, new in zip(texts(CHECKOUT), (page, readme), strict=False):
        assert GENERATED.sub("", old) == GENERATED.sub("", new)


def test_a_repeated_row_changes_only_its_own_line_and_bar(root):
    before, _, _ = written(root, Record(CONDITIONS), ROWS, 617)

    page, _, chart = written(root, Record.read(root), ["transfers"], 2468)

    assert page == before.replace("620/s | 2 | `transfers`", "2,500/s | 0.5 | `transfers`")
    assert chart.count('<path class="worse"') == 1


def test_a_peer_that_did_not_finish_has_no_ratio_and_no_bar(root):
    page, _, chart = written(root, Record.read(root), ["transfers"], UNFINISHED)

    assert "| peer did not finish 1 of 1 rounds | none | `transfers` |" in page
    assert "did not finish" not in chart


def test_rows_are_merged_only_on_the_same_machine_and_record_the_higher_load():
    record, more = Record(CONDITIONS), CONDITIONS.replace("3.4", "3.4, Restate 1.8")

    record.resume(more.replace("0.5", "0.1"))

    assert record.conditions == more
    with pytest.raises(SystemExit, match="measured with 2 cores"):
        record.resume(more.replace("2 cores", "8 cores"))


def test_only_simulated_rows_are_merged_on_another_machine_and_keep_the_recorded_one(monkeypatch):
    record = Record(CONDITIONS)

    async def run(rows, size, against):
        return [Result(row, one, {OURS: [6]}, None) for row in rows for one in row.figures], []

    monkeypatch.setattr(Record, "read", lambda: record)
    monkeypatch.setattr(Record, "write", lambda self: None)
    monkeypatch.setattr(command.report, "conditions", lambda: CONDITIONS.replace("2 cores", "8 cores"))
    monkeypatch.setattr(command, "run", run)

    command.main(["deaths"], publish=True)

    assert record.conditions == CONDITIONS and record.lines["deaths"][0].ours == "6"
    with pytest.raises(SystemExit, match="measured with 2 cores"):
        command.main(["deaths", "lock"], publish=True)


def test_a_row_that_the_page_lacks_is_refused():
    with pytest.raises(SystemExit, match="does not show keyed"):
        published(chosen(["lock", "keyed"]))
