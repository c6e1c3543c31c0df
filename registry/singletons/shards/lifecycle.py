"""The life of an activation, which is one run of one user object: a pure state machine.

    STARTING ── began ──> RUNNING ── stop ──> DRAINING ── handed ──> HANDED ── take back ──> RESUMING
                             ^                                                                      │ began
                             └──────────────────────────────────────────────────────────────────────┘

Each of these can be left for good, and then only the exit of the process follows:

    end     the library stops it         ENDING   ──> STOPPED, or DROPPED unless it was DRAINING or HANDED
    drop    its memory must not count    DROPPED  ──> STOPPED
    retire  it has deleted its state     RETIRED  ──> STOPPED, or REFUSING ──> FAILED if it never began
    fail    `take_over` has raised       FAILING  ──> FAILED
    exit    nobody has asked for it      CRASHED, or FAILED if it never began

Whether its messages are held is no stage, because a shard may hold and release them many times before it stops anything.
"""

from enum import IntEnum, auto


class Stage(IntEnum):
    STARTING = auto()
    RUNNING = auto()
    DRAINING = auto()
    HANDED = auto()
    RESUMING = auto()
    ENDING = auto()
    DROPPED = auto()
    FAILING = auto()
    RETIRED = auto()
    REFUSING = auto()
    STOPPED = auto()
    CRASHED = auto()
    FAILED = auto()


class Event(IntEnum):
    BEGAN = auto()
    STOP = auto()
    HANDED = auto()
    TAKE_BACK = auto()
    END = auto()
    DROP = auto()
    FAIL = auto()
    RETIRE = auto()
    EXIT = auto()


_S, _E = Stage, Event
_LIVE = {_E.END: _S.DROPPED, _E.DROP: _S.DROPPED, _E.RETIRE: _S.RETIRED, _E.EXIT: _S.CRASHED}

NEXT: dict[Stage, dict[Event, Stage]] = {
    _S.STARTING: {
        **_LIVE,
        _E.BEGAN: _S.RUNNING,
        _E.FAIL: _S.FAILING,
        _E.RETIRE: _S.REFUSING,
        _E.EXIT: _S.FAILED,
    },
    _S.RUNNING: {**_LIVE, _E.STOP: _S.DRAINING},
    _S.DRAINING: {**_LIVE, _E.HANDED: _S.HANDED, _E.END: _S.ENDING},
    _S.HANDED: {**_LIVE, _E.TAKE_BACK: _S.RESUMING, _E.END: _S.ENDING},
    _S.RESUMING: {**_LIVE, _E.BEGAN: _S.RUNNING, _E.FAIL: _S.FAILING},
    _S.ENDING: {_E.RETIRE: _S.RETIRED, _E.EXIT: _S.STOPPED},
    _S.DROPPED: {_E.RETIRE: _S.RETIRED, _E.EXIT: _S.STOPPED},
    _S.FAILING: {_E.RETIRE: _S.REFUSING, _E.EXIT: _S.FAILED},
    _S.RETIRED: {_E.EXIT: _S.STOPPED},
    _S.REFUSING: {_E.EXIT: _S.FAILED},
    _S.STOPPED: {},
    _S.CRASHED: {},
    _S.FAILED: {},
}
"""An event that is not listed for a stage has come too late, and changes nothing."""

MAY_HANDLE = frozenset({_S.RUNNING, _S.DRAINING})  # messages and jobs may begin
MAY_SAVE = frozenset(
    {_S.STARTING, _S.RUNNING, _S.DRAINING, _S.HANDED, _S.RESUMING, _S.ENDING}
)  # the last one in `terminate`
DELETED = frozenset({_S.RETIRED, _S.REFUSING})
OVER = frozenset({_S.STOPPED, _S.CRASHED, _S.FAILED})
