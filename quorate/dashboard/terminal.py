"""Draws the document of a view as text, for `quorate top`. Everything fits into 80 columns."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from operator import itemgetter
from typing import Any

from rich.console import Console, ConsoleOptions, Group, RenderableType
from rich.measure import Measurement
from rich.table import Table
from rich.text import Text

from quorate.operations.ages import age_text

from .cluster import PLAIN, counted, placed, time_of
from .overview import Document
from .query import Query
from .registered import COUNTS

BAR = 30  # columns
ERROR_LINES = 8  # of a pool's error, below the table of all pools
STORY_LINES = 10
_STYLES = {
    "green": ("ok", "running", "scheduled", "ready", "yes"),
    "yellow": ("warning", "moving", "starting", "waiting", "unknown", "retrying", "closed", "relayed"),
    "red": ("critical", "failing", "failed", "late", "silent"),
}
_STYLE_OF = {word: style for style, words in _STYLES.items() for word in words}
_HEARD = {"yes": "y", "relayed": "r", "silent": "X", "closed": "!", "no link": ".", "unknown": "?"}
_MARKS = {"ok": "ok  ", "warning": "MIND", "critical": "STOP"}

Row = Mapping[str, Any]
Column = tuple[str, Callable[[Row], object]]
"""A heading, and the function for its cells. A heading that begins with ">" is aligned to the right; one with "*" may be cut."""


def text(value: object, style: str = "") -> Text:
    """Text without control characters, because names come from the cluster."""
    plain = "-" if value is None else str(value)
    return Text(
        plain if plain.isprintable() else "".join(c if c.isprintable() else "?" for c in plain), style
    )


def status(document: Document) -> Text:
    return text(document["status"]["text"], f"bold {_STYLE_OF[document['status']['level']]}")


class Drawing:
    """The body of one view. `cursor` is the index of the row that is highlighted."""

    def __init__(self, document: Document, query: Query, cursor: int | None = None) -> None:
        self._document = document
        self._query = query
        self._cursor = cursor

    def __rich__(self) -> RenderableType:
        data = self._document["data"]
        return Group(*getattr(self, f"_{self._document['view']}")(data)) if data is not None else Text()

    def _now(self, data: Row) -> Iterable[RenderableType]:
        for one in data["troubles"]:
            names = ", ".join(each["name"] for each in one["names"])
            more = ", ..." * (one["more"] or one["objects"] > len(one["names"]))
            yield text(one["title"], "bold red") + text(f": {names}{more}" * bool(names))
            error = (one["error"] or one["brief"]) + f" at {one['where']}" * bool(one["where"])
            yield _facts({"last error": [error], "cure": [one["cure"]]})
            yield text("")
        yield from self._problems(data["nodes"])
        events = Table.grid(padding=(0, 2))
        events.add_column(no_wrap=True, style="dim")
        events.add_column(overflow="fold")
        for event in data["events"]:
            events.add_row(self._time(event["at"]), text(event["text"]) + text(f": {event['reason']}", "dim"))
        yield events if data["events"] else Text("Nothing has happened since this history began.", "dim")

    def _singletons(self, data: Row) -> Iterable[RenderableType]:
        if self._query.open:
            yield from self._singleton(data["open"])
            yield from self._parked(data["parked"])
            yield from self._story(data["story"])
            return
        yield self._table(
            data["rows"],
            ("*name", lambda row: row["name"]),
            ("*owner", lambda row: self._node(row["owner"])),
            (">fence", lambda row: row["fence"] or None),
            ("phase", lambda row: _word(row["phase"])),
            ("since", lambda row: self._time(row["since"])),
            (">restarts", lambda row: row["restarts"]),
            (">mailbox", _figure("mailbox")),
            (">saved", lambda row: age_text(row["checkpoint_age_s"])),
            cursor=self._cursor,
        )
        matching = f" that match {self._query.filter!r}" * bool(self._query.filter)
        kinds = f" ({placed(data['total'], data['partitions'])})" * bool(data["partitions"])
        yield text(f"{_range(data)}{kinds}{matching}, by {self._query.order}", "dim")
        if keys := [f"{row['key']} ({row['class']})" for row in data.get("entities", {}).get("rows") or ()]:
            yield text(
                f"In the view of the entities: {', '.join(keys)}{', ...' * bool(data['entities']['next'])}"
            )

    def _singleton(self, one: Row | None) -> Iterable[RenderableType]:
        if one is None:
            yield Text("This singleton does not exist any more.")
            return
        yield text(one["name"], "bold") + text(f"  {one['class']}  ") + _word(one["phase"])
        if one["problem"]:
            yield text(one["problem"], "yellow")
        yield self._table(
            one["changes"][::-1],
            ("since", lambda row: self._time(row["at"])),
            ("*owner", lambda row: self._node(row["owner"])),
            (">fence", lambda row: row["fence"] or None),
            ("*reason", lambda row: row["reason"]),
        )

    def _parked(self, parked: Row | None) -> Iterable[RenderableType]:
        if parked and (rows := [*parked["waiting"], *parked["events"]]):
            yield text("")
            for one in rows[:STORY_LINES]:
                line = text(f"{self._time(one['at']) if one['at'] else 'earlier'} ", "dim")
                line += text(one["text"], _STYLE_OF.get(one["level"], ""))
                yield line + text(f": {one['reason']}", "dim")

    def _story(self, story: Row | None) -> Iterable[RenderableType]:
        if story and story["lines"]:
            yield text("")
            for one in story["lines"][-STORY_LINES:]:
                line = text(f"{self._time(one['at'])} ", "dim")
                line += text("  " * one["inner"] + one["text"], _STYLE_OF.get(one["level"], ""))
                yield line + text(f"  {one['timing']}", "dim")

    def _jobs(self, data: Row) -> Iterable[RenderableType]:
        if data["problem"]:
            yield text(f"The jobs cannot be read now: {data['problem']}", "yellow")
        if data["census"] is None:
            return
        if self._query.open:
            yield self._job(data["open"]) if data["open"] else Text("This job does not exist any more.")
            return
        yield self._table(
            data["rows"],
            ("*job", lambda row: row["name"]),
            ("*schedule", lambda row: row["schedule"]),
            ("state", lambda row: _word(row["state"])),
            ("last", lambda row: row["last_at"] and self._time(row["last_at"])),
            ("result", lambda row: text(row["last_result"], "red" * (row["trouble"] == "failed"))),
            (">took", lambda row: _seconds(row["last_duration_s"])),
            ("next", lambda row: row["next_at"] and self._time(row["next_at"])),
            cursor=self._cursor,
        )
        matching = f" that match {self._query.filter!r}" * bool(self._query.filter)
        yield text(f"{_range(data)}{matching}, by {self._query.order}", "dim")

    def _job(self, one: Row) -> RenderableType:
        last = one["last_result"] and f"{self._time(one['last_at'])}, {one['last_result']}"
        facts = {
            "job": one["name"],
            "schedule": one["schedule"],
            "state": one["state"],
            "problem": one["problem"],
            "node": self._node(one["node"]),
            "attempts": one["attempts"],
            "next run": one["next_at"] and self._time(one["next_at"]),
            "last run": last,
            "took": _seconds(one["last_duration_s"]),
            "error": one["last_error"],
        }
        return _facts({name: str(value).splitlines() for name, value in facts.items() if value})

    def _pools(self, data: Row) -> Iterable[RenderableType]:
        if data["problem"]:
            yield text(f"The pools cannot be read now: {data['problem']}", "yellow")
        if data["census"] is None:
            return
        if self._query.open:
            yield from (
                self._pool(data["open"]) if data["open"] else [Text("This pool does not exist any more.")]
            )
            return
        if not data["total"]:
            yield Text("There are no pools.", "dim")
            return
        yield self._pool_table(data["rows"], self._cursor)
        if data["total"] > len(data["rows"]):
            yield text(_range(data), "dim")
        for row in data["rows"]:
            lines = row["last_error"].splitlines()
            if len(lines) > ERROR_LINES:  # the reason, and the end of the output
                lines = [lines[0], "...", *lines[2 - ERROR_LINES :]]
            if row["groups"] or lines:
                yield text("")
                yield text(row["name"], "bold")
                yield _facts({"runners": _groups(row), "error": lines})

    def _pool(self, one: Row) -> Iterable[RenderableType]:
        yield self._pool_table([one])
        yield text("")
        yield _facts({"runners": _groups(one), "error": one["last_error"].splitlines()})
        if one["runners"]:
            yield text("")
            yield self._table(
                one["runners"],
                ("*runner", lambda row: row["id"]),
                ("*node", lambda row: row["node"]),
                ("*version", lambda row: row["version"] or None),
                ("stage", lambda row: _word(row["stage"])),
                (">busy", lambda row: f"{row['busy']}/{one['max_concurrency']}"),
            )
            if more := one["count"] - len(one["runners"]):
                yield text(f"and {more:,} more", "dim")

    def _pool_table(self, rows: Sequence[Row], cursor: int | None = None) -> Table:
        def known(form: str) -> Callable[[Row], object]:
            return lambda row: row["manager"] and form.format_map(row)

        return self._table(
            rows,
            ("*pool", lambda row: row["name"]),
            ("state", lambda row: _word(row["state"])),
            (">runners", known("{count}")),
            (">min-max", known("{min}-{max}")),
            (">busy", known("{busy}/{slots}")),
            (">waiting", known("{waiting}")),
            (">failed boots", known("{failed_boots}")),
            ("*manager", lambda row: self._node(row["manager"])),
            cursor=cursor,
        )

    def _entities(self, data: Row) -> Iterable[RenderableType]:
        if self._query.open:
            if data["open_problem"]:
                yield text(data["open_problem"], "yellow")
            if data["open"] or not data["open_problem"]:
                yield self._entity(data["open"]) if data["open"] else Text("There is no such entity.")
            yield from self._parked(data["parked"])
            yield from self._story(data["story"])
            return
        yield from (text(problem, "yellow") for problem in (data["problem"], *data["missing"]) if problem)
        if not data["classes"]:
            if not data["problem"]:
                yield Text("Counting..." if data["classes"] is None else "There are no entities.", "dim")
            return
        yield self._table(
            data["classes"],
            ("*class", lambda row: row["class"]),
            (">entities", lambda row: "at least " * bool(row["missing"]) + f"{row['count']:,}"),
            (">running", lambda row: "at least " * bool(row["missing"]) + f"{row['running']:,}"),
            (">partitions", lambda row: f"{row['partitions']:,}"),
        )
        yield text("")
        columns = ("*key", lambda row: row["key"]), ("*class", lambda row: row["class"])
        yield self._table(data["rows"] or (), *columns, cursor=self._cursor)
        matching = f" beginning with {self._query.filter!r}" * bool(self._query.filter)
        found = "Looking for keys" if data["rows"] is None else counted(len(data["rows"]), "key")
        yield text(found + matching + ", and more" * bool(data["next"]), "dim")

    def _entity(self, one: Row) -> RenderableType:
        state = ["hidden"] if one["state_hidden"] else (one["state"] or "nothing is saved").splitlines()
        return _facts(
            {
                "entity": [f"{one['key']} ({one['class']})"],
                "owner": [
                    f"{self._node(one['owner']) or 'nobody'}, in partition {one['partition']} of its class"
                ],
                "phase": [f"running with fence {one['fence']}" if one["running"] else "not running"],
                "reminders": [
                    f"{self._time(each['at'])} {each['name']} calls {each['method']}"
                    for each in one["reminders"]
                ],
                "state": state
                + [f"{one['omitted']:,} more values or rows are left out"] * bool(one["omitted"]),
            }
        )

    def _names(self, data: Row) -> Iterable[RenderableType]:
        if data["problem"]:
            yield text(f"The names cannot be read now: {data['problem']}", "yellow")
        if data["open"]:
            yield from self._name(data["open"])
        elif data["is_free"]:
            yield Text("No process has this name now.")
        elif data["counts"] is not None and not self._query.open:
            yield self._table(
                data["rows"],
                ("*name", lambda row: row["name"]),
                ("kind", lambda row: row["kind"]),
                (
                    "*node",
                    lambda row: (
                        self._node(row["holder"]["node"])
                        if row["holder"]
                        else counted(row["count"], "member")
                    ),
                ),
                (">process id", lambda row: row["holder"] and row["holder"]["process_id"]),
                (">fence", lambda row: row["fence"] or None),
                (">age", lambda row: row["holder"] and age_text(row["holder"]["age_s"])),
                (">waiters", lambda row: row["count"] if row["fence"] else None),
                (">waited", _figure("waited_s", age_text)),
                cursor=self._cursor,
            )
            yield text(_range(data) + f" that match {self._query.filter!r}" * bool(self._query.filter), "dim")
            yield text("")
            yield self._table(
                data["nodes"],
                ("*node", lambda row: self._node(row["node"])),
                *((f">{count}", itemgetter(count)) for count in COUNTS),
            )
            if data["more_nodes"]:
                yield text(f"and {counted(data['more_nodes'], 'more node')}", "dim")
        elif not data["problem"]:
            yield Text("Looking...", "dim")

    def _name(self, one: Row) -> Iterable[RenderableType]:
        holder = one["holder"] or {}
        facts = {
            one["kind"]: one["name"],
            "host": holder.get("hostname"),
            "process id": holder.get("process_id"),
            "pid": holder.get("pid"),
            "fence": one["fence"],
            "age": age_text(holder.get("age_s")),
            "metadata": one["has_metadata"] and (one["metadata"] or "hidden"),
            "to end it": one["command"],
        }
        yield _facts({name: [str(value)] for name, value in facts.items() if value})
        if one["others"]:
            columns: list[Column] = [
                ("*waiter" if holder else "*member", lambda row: row["pid"]),
                ("*host", self._host),
                (">process id", lambda row: row["process_id"]),
            ]
            if holder:
                columns.append((">waited", lambda row: age_text(row["age_s"])))
            yield text("")
            yield self._table(one["others"], *columns)
        if more := one["count"] - len(one["others"]):
            yield text(f"and {more:,} more", "dim")

    def _host(self, party: Row) -> object:
        return party["hostname"] or self._node(party["node"])

    def _nodes(self, data: Row) -> Iterable[RenderableType]:
        grace = (">grace", lambda row: f"{row['grace_s']:g} s" if row["grace_s"] else None)
        yield self._table(
            data["rows"],
            ("*node", lambda row: self._node(row["node"])),
            ("state", _state),
            ("role", lambda row: row["role"]),
            ("*version", lambda row: row["version"]),
            (">owned", lambda row: row["owned"]),
            (">loop", _figure("loop_delay_s", _seconds)),
            (">fsync", _figure("fsync_p99_s", _seconds)),
            (">behind", _figure("behind")),
            (">unsaved", _figure("oldest_unsaved_s", age_text)),
            (">skew", _figure("skew_s", _seconds)),
            (">session", lambda row: _seconds(row["session_left_s"])),
            *([grace] if len({row["grace_s"] for row in data["rows"]} - {None}) > 1 else []),
        )
        if data["total"] > len(data["rows"]):
            yield text(_range(data), "dim")
        if partitions := sum(row["partitions"] for row in data["rows"]):
            yield text(f"They own {placed(sum(row['owned'] for row in data['rows']), partitions)}.", "dim")
        yield from self._problems(data["rows"])
        yield from (
            text(f"{self._node(row['node'])}: {row['unreached']}", "dim")
            for row in data["rows"]
            if row["unreached"]
        )
        yield Text(
            "\nRow hears column (y yes, r relayed, X silence, ! closed, . no link, ? no answer)", "dim"
        )
        grid = Table.grid(padding=(0, 1))
        grid.add_column(no_wrap=True)
        grid.add_row("", *(str(number % 10) for number in range(1, len(data["hears"]) + 1)), style="dim")
        gone = {row["node"] for row in data["rows"] if (row["state"], row["level"]) == ("lost", PLAIN)}
        for number, (node, heard) in enumerate(data["hears"].items(), 1):
            words = ["" if peer == node else (heard or {}).get(peer, "unknown") for peer in data["hears"]]
            marks = [
                Text(_HEARD.get(word, " "), "" if gone & {node, peer} else _STYLE_OF.get(word, ""))
                for peer, word in zip(data["hears"], words, strict=True)
            ]
            grid.add_row(text(f"{number:>2} {(self._node(node) or '')[-25:]}"), *marks)
        yield grid

    def _processes(self, data: Row) -> Iterable[RenderableType]:
        node = self._node(data["node"])
        if data["problem"]:
            yield text(f"{node} does not answer: {data['problem']}", "yellow")
        elif self._query.open:
            yield from self._process(data["open"])
        else:
            yield self._table(
                data["rows"],
                (">id", lambda row: row["id"]),
                ("*name", lambda row: row["name"]),
                ("*class", lambda row: row["class"]),
                ("status", lambda row: row["status"]),
                (">mailbox", _figure("mailbox")),
                (">loop", _figure("loop_share", _percent)),
                (">memory", lambda row: _bytes(row["memory_bytes"])),
                cursor=self._cursor,
            )
            yield text(
                f"the top {len(data['rows'])} of {data['total']:,} on {node}, by {self._query.order}", "dim"
            )

    def _process(self, one: Row | None) -> Iterable[RenderableType]:
        if one is None:
            yield Text("This process has exited.")
            return

        def named(rows: Sequence[Row], count: int = 0) -> list[str]:
            names = [
                row["pid"] if row["id"] is None else f"{row['name'] or row['class']} {row['id']}"
                for row in rows
            ]
            return names + [f"and {count - len(rows):,} more"] * (count > len(rows))

        state = one["state"] and [f"{name} = {value}" for name, value in one["state"].items()]
        facts = {
            "process": [f"{one['pid']} {one['name'] or ''} ({one['class']})"],
            "status": [f"{one['status']}, {counted(one['mailbox'], 'message')} in the mailbox"],
            "handling": [one["handling"]] if one["handling"] else [],
            "stack": one["stack"],
            "supervisors": named(one["supervisors"]),
            "children": named(one["children"], one["child_count"]),
            "links": named(one["links"], one["link_count"]),
            "state": ["hidden, unless its class defines format_status"] if state is None else state,
        }
        yield _facts(facts)

    def _ring(self, data: Row) -> Iterable[RenderableType]:
        most = max([0.01, *(max(row["share"], row["fair_share"]) for row in data["rows"])])

        def bar(row: Row) -> str:
            cells = list(("#" * round(BAR * row["share"] / most)).ljust(BAR + 1))
            cells[round(BAR * row["fair_share"] / most)] = "|"
            return "".join(cells)

        yield self._table(
            data["rows"],
            ("*node", lambda row: self._node(row["node"])),
            (">weight", lambda row: f"{row['weight']:g}"),
            (">owned", lambda row: row["owned"]),
            (">share", lambda row: _percent(row["share"])),
            (">by weight", lambda row: _percent(row["fair_share"])),
            ("", bar),
        )
        yield text("")
        yield text(
            f"If {self._node(data['leaving'])} leaves:" if data["leaving"] else "If a node joins:", "bold"
        )
        yield self._moves(data["moves"])

    def _store(self, data: Row) -> Iterable[RenderableType]:
        rate = "-" if data["commits_per_s"] is None else f"{data['commits_per_s']:,.0f}"
        led = (
            ""
            if data["term"] is None
            else f"leader {self._node(data['leader']) or 'none'}, term {data['term']}, "
        )
        yield text(
            f"{data['engine']}: {led}{rate} commits/s, "
            f"revision {data['revision']:,}, {counted(data['keys'], 'key')}"
        )
        if data["rows"]:
            yield text("")
            yield self._table(
                data["rows"],
                ("*node", lambda row: self._node(row["node"])),
                ("state", _state),
                ("role", lambda row: row["role"]),
                (">behind", _figure("behind")),
                (">fsync", _figure("fsync_p99_s", _seconds)),
                (">log", lambda row: _bytes(row["log_bytes"])),
                (">snapshot", lambda row: _bytes(row["snapshot_bytes"] or None)),
                (">free disk", _figure("free_disk_bytes", _bytes)),
            )

    def _drain(self, data: Row) -> Iterable[RenderableType]:
        yield text(f"{data['verdict']} (a dry run)", f"bold {_STYLE_OF[data['level']]}")
        checks = Table.grid(padding=(0, 2))
        for check in data["checks"]:
            checks.add_row(Text(_MARKS[check["level"]], _STYLE_OF[check["level"]]), text(check["text"]))
        yield checks
        yield text("")
        yield self._moves(data["moves"])

    def _moves(self, moves: Sequence[Row] | None) -> RenderableType:
        if not moves:
            return Text("Working it out..." if moves is None else "Nothing would move.", "dim")
        return self._table(
            moves,
            ("*from", lambda move: self._node(move["from"])),
            ("*to", lambda move: self._node(move["to"]) or Text("nowhere", "red")),
            (">about", lambda move: move["count"]),
            ("*such as", lambda move: ", ".join(move["names"])),
        )

    def _problems(self, rows: Sequence[Row]) -> Iterable[Text]:
        return (
            text(f"{self._node(row['node'])}: {row['problem']}", "yellow") for row in rows if row["problem"]
        )

    def _table(self, rows: Sequence[Row], *columns: Column, cursor: int | None = None) -> Table:
        table = Table(
            box=None, pad_edge=False, collapse_padding=True, padding=(0, 1, 0, 1), header_style="bold"
        )
        for heading, _ in columns:
            table.add_column(
                heading.lstrip(">*"),
                justify="right" if heading[:1] == ">" else "left",
                no_wrap=heading[:1] != "*",
            )
        for index, row in enumerate(rows):
            cells = [value if isinstance(value := cell(row), Text) else text(value) for _, cell in columns]
            table.add_row(*map(_Line, cells), style="reverse" if index == cursor else None)
        return table

    def _node(self, node: str | None) -> str | None:
        return self._document["nodes"].get(node, node)  # type: ignore[no-any-return]  # the document is JSON

    def _time(self, at: float | None) -> str:
        return "earlier" if at is None else time_of(at, self._document["at"], self._query.utc_offset_s)


@dataclass(frozen=True, slots=True)
class _Line:
    """A cell of one line. If it is too long, its middle is left out, because names tend to differ at their end."""

    text: Text

    def __rich_measure__(self, console: Console, options: ConsoleOptions) -> Measurement:
        return Measurement(1, self.text.cell_len)

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> Iterable[Text]:
        line, width = self.text, options.max_width
        if line.cell_len > width > 2:
            line = line[: width // 3] + "…" + line[width // 3 + 1 - width :]
        line.no_wrap = True
        yield line


def _facts(facts: Mapping[str, Sequence[str]]) -> Table:
    grid = Table.grid(padding=(0, 2))
    grid.add_column(no_wrap=True, style="dim")
    grid.add_column(overflow="fold")
    for name, lines in facts.items():
        if lines:
            grid.add_row(name, Group(*map(text, lines)))
    return grid


def _groups(pool: Row) -> list[str]:
    return [
        f"{one['count']:,} {one['stage']}" + f", version {one['version']}" * bool(one["version"])
        for one in pool["groups"]
    ]


def _word(word: str) -> Text:
    return text(word, _STYLE_OF.get(word, ""))


def _state(node: Row) -> Text:
    """In the manual, a member is a node without a vote."""
    return text("up" if node["state"] == "member" else node["state"], _STYLE_OF.get(node["level"], ""))


def _figure(field: str, form: Callable[[Any], object] = lambda value: value) -> Callable[[Row], Text]:
    return lambda row: text(form(row[field]), "red" * (field in row["alarms"]))


def _range(data: Row) -> str:
    first, count = data["offset"], len(data["rows"])
    return f"{first + 1:,}-{first + count:,} of {data['total']:,}" if count else f"0 of {data['total']:,}"


def _seconds(seconds: float | None) -> str | None:
    return (
        None if seconds is None else f"{seconds:.1f}s" if abs(seconds) >= 1 else f"{round(seconds * 1000)}ms"
    )


def _percent(share: float | None) -> str | None:
    return None if share is None else f"{share:.1%}"


def _bytes(size: int | None) -> str | None:
    if size is None:
        return None
    power = min(4, max(size.bit_length() - 1, 0) // 10)
    return f"{size / 1024**power:.{int(power > 0)}f} {('B', 'KiB', 'MiB', 'GiB', 'TiB')[power]}"
