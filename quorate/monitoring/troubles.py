"""The list of all that keeps failing in the cluster, each with its last error and its cure.

The page, `quorate status` and the metrics show this list. It comes from this node's copy of the store: from the records of nodes
(`registry/singletons/trouble_record.py`), dropped states (`registry/records/drops.py`), singletons and jobs. The work of reading it has a limit.
"""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any

from quorate.consensus import Store
from quorate.registry import JobStatus
from quorate.registry.placement.versions import overfull
from quorate.registry.records.directory import Directory
from quorate.registry.records.drops import decode_drops
from quorate.registry.records.job_records import GIVEN_UP, INTERRUPTED
from quorate.registry.records.keys import DROPS, TROUBLES, encode_name, holds_singletons, is_partition
from quorate.registry.records.literals import text_of_key
from quorate.registry.records.state_events import Drop
from quorate.registry.records.troubles import (
    CANCELLED,
    CRASH,
    DEATH,
    DROP,
    EXAMPLES,
    HANG,
    JOB,
    OUTBOX,
    OVERFULL,
    OWNER,
    REFUSED,
    REMINDER,
    REPEATED,
    START,
    UNFIT,
    Failure,
    Trouble,
    decode_troubles,
)

from .job_census import JobCounts

LISTED = 50
NODES_LIMIT = 25  # whose records are read
NAMES_LIMIT = 200  # singletons without an owner that are looked at, and as many that do not start

_TITLES = {
    CRASH: "{} keeps raising an error",
    HANG: "{} hangs",
    DROP: "a state of {of} was dropped ({method})",
    START: "{} does not start",
    UNFIT: "{} cannot work on some nodes",
    DEATH: "{} is held back, because its nodes die",
    REMINDER: "the reminder {} keeps failing",
    OUTBOX: "the outbox of {of} does not deliver {method}",
    JOB: "the job {} has failed or is late",
    CANCELLED: "the job {} is cut short each time",
    OWNER: "no node can run {}",
    OVERFULL: "the newest nodes run too much of {}",
}
_RETRY_OR_DROP = "then retry or drop the message, in the view Entities or with `quorate outbox`."
_DROP_CURES: dict[str, str] = {  # by the reason, because each release stores its own words for it
    Drop.CRASH: "Changes since the last copy are lost. Fix the error, or declare it with @quorate.raises. Without copy_every_s, "
    "a crash loses no acknowledged change.",
    Drop.EXIT: "Changes since the last copy are lost. Await checkpoint() before the exit, use retire(), or remove copy_every_s.",
    Drop.HAND_OVER: "Fix hand_over, or the work that keeps the object from stopping. The node's log says which. To lose nothing "
    "then, remove copy_every_s, or keep all that a Durable needs in its state.",
    Drop.UNSAVABLE: "Make the state smaller, or export its types. The node's log has the error.",
    Drop.NO_RECONCILE: "The state needed a merge. Define reconcile(). In a Durable, keep all that it needs in its state instead.",
    Drop.EXPIRED: "If that node returns with a parked state, its log says where the state is kept.",
}
_APPLY_BY_HAND = "The node's log has the state, or names its file. Apply its changes by hand."
_CURES: dict[str, dict[str, str]] = {  # by the beginning of the brief error
    CRASH: {
        "ResultLost": "The method has run, but its result does not reach the caller. Export the result's type on both nodes, "
        "or return a plain or smaller value.",
        "": "Fix the method; the node's log has the traceback. If the error is meant for the caller, declare it with "
        "@quorate.raises. If an outbox should keep trying, raise quorate.Retry instead. "
        "`quorate trace` shows the messages that cause it.",
    },
    HANG: {
        "": "The object handles no other message meanwhile. Give what the method awaits a timeout, or do long work in a job or "
        "a pool. If it waits for a save, `quorate health` says why. To restart a singleton, `quorate pause` it, and "
        "resume it once it has stopped."
    },
    START: {
        "StateUnavailable": "The state store does not answer. `quorate health` says why.",
        "": "Fix __init__, upgrade or take_over, or roll the deploy back; the node's log has the traceback. The state is kept.",
    },
    UNFIT: {
        "": "Other nodes run the class, if they can. The node's log has the error: look for a missing mount or secret, or roll "
        "the deploy back. The node is tried again after two minutes to an hour, or when it restarts."
    },
    DEATH: {
        "": "Its start may end the process: look for a lack of memory, a crash in an extension, or os._exit. It is tried again "
        "with growing delays. `quorate resume` tries it now, and `quorate pause` stops the tries. A singleton that only shared "
        "those nodes soon runs again."
    },
    REMINDER: {
        "declared ": "The method has raised an error that it declares, so that run is not repeated. Set the reminder again if "
        "it is needed. To have it repeated, raise quorate.Retry.",
        "cannot call": "Deploy a class that has this method with these arguments, or cancel the reminder in take_over.",
        "its object or its node": "The method ends its object or its node, and is given up after five times. Look for a lack "
        "of memory or for blocking code, then set the reminder again.",
        "its object does not start": "Make the object start. The reminder is then delivered by itself.",
        "": "Fix the method, or what it depends on. The reminder is tried again within a minute, until it succeeds or is cancelled.",
    },
    OUTBOX: {
        REFUSED: f"The receiver has refused it, and the sender has no @quorate.on_refused. Remove the cause, {_RETRY_OR_DROP}",
        "PartlyDone": f"The receiver has saved a part of its changes. Read its state, {_RETRY_OR_DROP}",
        "Retry": "The method waits for something else, and is tried again by itself. Later messages to that receiver wait.",
        "NotCallable": "The receiver lacks this method, or cannot take its arguments. Deploy a class that can, or drop the "
        "message, in the view Entities or with `quorate outbox`. Its later messages to that receiver wait.",
        "CallTimeout": "The receiver does not answer. Check that a node exports its class, and that it is neither paused nor "
        "stuck. The message is then delivered by itself.",
        "": "Fix the receiver's method, or what it depends on. The message is then delivered by itself. Later messages to that "
        "receiver wait, unless you drop this one, in the view Entities or with `quorate outbox`.",
    },
    JOB: {
        "its singleton": "A move, a stop or a death has cut the run short. Repeat it with `quorate jobs run`, or clear the "
        "failure with `quorate jobs reset`.",
        "late": "If the run hangs, give the job a timeout_s. Otherwise see why its singleton does not run.",
        "": "Fix the cause. Then repeat the job with `quorate jobs run`, or clear the failure with `quorate jobs reset`.",
    },
    CANCELLED: {
        "": "The run lasts longer than its node stays. Run the job in a process that is not recycled, such as `quorate node`, "
        "or have it save checkpoints and go on from there. If the node dies, look for a lack of memory."
    },
    OVERFULL: {
        "": "Older code may not read the states of this class, so the newest nodes get its objects. Finish the deploy. To roll it "
        "back, first `quorate cordon` all nodes of the newer version."
    },
    OWNER: {
        "no node exports": "Start a node that exports it. If you have renamed it, export it with its former name. If you have "
        "deleted it, use `quorate remove`.",
        "max_singletons": "Start another node, or restart one with a higher max_singletons.",
        "all nodes": "Use `quorate uncordon` for one of them.",
        "": "Start a node that meets its conditions, or change them with `quorate ensure`.",
    },
}


def list_troubles(store: Store, directory: Directory, jobs: JobCounts | None) -> list[dict[str, Any]]:
    """The first `LISTED` troubles as plain values. An `error` that is `private` may quote a state."""
    found: dict[tuple[str, str, str], Trouble] = {}
    nodes: dict[tuple[str, str, str], list[str]] = {}

    def add(troubles: Iterable[Trouble], node: str = "") -> None:
        for one in troubles:
            key = one.kind, one.of, one.method
            found[key] = found[key].joined(one) if key in found else one
            if node and node not in nodes.get(key, ()):
                nodes.setdefault(key, []).append(node)

    for item in store.peek_range(TROUBLES).value[:NODES_LIMIT]:
        add(decode_troubles(item.value), item.key.removeprefix(TROUBLES).decode(errors="replace"))
    for entry in decode_drops(store.peek(DROPS).value):
        add([entry.trouble], entry.node)
    for member in directory.members.values():
        add(map(_of_unfit_class, sorted(member.unfit)), member.node)
    add(_of_singletons(directory))
    add(_of_deploy(directory))
    add(_of_job(directory, one) for one in (jobs.troubled if jobs else ()))
    return [_described(one, nodes.get(key, [])) for key, one in islice(found.items(), LISTED)]


def _of_unfit_class(kind: str) -> Trouble:
    failure = Failure.stored("several of its objects do not start")
    return Trouble(UNFIT, kind, "", [], False, REPEATED, True, REPEATED, 0.0, 0.0, *failure)


def _of_singletons(directory: Directory) -> Iterator[Trouble]:
    for names in (directory.tally.failing, directory.tally.unowned):
        for name in sorted(islice(names, NAMES_LIMIT)):
            spec, failure = directory.spec(name), directory.failures.get(name)
            kind, why = OWNER, directory.why_nowhere(name)
            if why is None and failure is not None:
                kind, why = DEATH if failure.deaths else START, failure.error
            if spec is None or why is None:
                continue
            shown = [name]
            if is_partition(name):
                shown = (
                    list(islice(directory.rosters.get(name, ()), EXAMPLES)) if holds_singletons(name) else []
                )
            counts = (
                len(shown),
                len(names) > NAMES_LIMIT or is_partition(name),
                failure.tries if failure else 0,
            )
            yield Trouble(kind, spec.kind, "", shown, False, *counts, 0.0, 0.0, *Failure.stored(why))


def _of_deploy(directory: Directory) -> Iterator[Trouble]:
    for kind, member, load, total in overfull(directory.members.values(), directory.tally.loads):
        why = (
            f"overfull: {member.node} has the version {member.labels.version}, and runs {load:,} of {total:,}"
        )
        yield Trouble(OVERFULL, kind, "", [], False, 0, False, 0, 0.0, 0.0, *Failure.stored(why))


def _of_job(directory: Directory, job: JobStatus) -> Trouble:
    name, kind, failures = encode_name(job.singleton), JOB, int(job.failed)
    if job.cut_short >= REPEATED:
        kind, failures, error = (
            CANCELLED,
            job.cut_short,
            "its node or its singleton has stopped during the run",
        )
    elif job.late:
        error = f"late: by {job.late_s:.0f} s" + ", and still running" * bool(job.running_since)
    else:
        kind = CANCELLED if job.last_result == GIVEN_UP else JOB
        error = job.last_error or job.last_result or INTERRUPTED
    spec, at = directory.spec(name), job.last_at.timestamp() if job.last_at and kind == JOB else 0.0
    of = "" if spec is None else spec.kind
    return Trouble(kind, of, job.job or "", [name], False, 1, False, failures, at, at, *Failure.stored(error))


def _described(one: Trouble, nodes: list[str]) -> dict[str, Any]:
    what = ".".join(filter(None, (one.of, one.method)))
    return {
        "kind": one.kind,
        "class": one.of,
        "method": one.method,
        "title": _TITLES.get(one.kind, "{} keeps failing").format(what, of=one.of, method=one.method),
        "entities": one.entities,
        "names": [text_of_key(name) for name in one.names if one.entities or not is_partition(name)],
        "objects": one.objects,
        "more": one.more,
        "failures": one.failures,
        "since": one.since or None,
        "at": one.at or None,
        "nodes": nodes,
        "brief": one.brief,
        "error": one.error,
        "private": bool(nodes),
        "where": one.where,
        "cure": _cure(one),
    }


def _cure(one: Trouble) -> str:
    if one.kind == DROP:
        return _DROP_CURES.get(one.method, _APPLY_BY_HAND)
    cures = _CURES.get(one.kind, {})  # a later release may know more kinds
    return next((cure for start, cure in cures.items() if one.brief.startswith(start)), "")
