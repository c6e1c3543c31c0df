"""The first formats of a session's terms and resumptions still open."""

from pathlib import Path

from quorate.consensus.engines.sql.rows import KEEP
from quorate.consensus.state.machine import StoreMachine
from quorate.consensus.state.terms import pack_terms, terms_in
from quorate.consensus.store import Terms
from quorate.core import unpack

LOG, SNAPSHOT, KEEPING = unpack((Path(__file__).parent / "resumptions-1.msgpack").read_bytes())


def test_the_log_and_its_snapshot_have_the_session_that_has_resumed():
    replayed, restored = StoreMachine(), StoreMachine()
    for index, command in enumerate(LOG, 1):
        replayed.apply(index, command)
    restored.restore(SNAPSHOT)
    for machine in (replayed, restored):
        (session,) = machine.sessions()
        assert (session.holder, session.terms, session.resumption) == ("a", Terms(120.0, lossless=True), 4)


def test_the_row_that_keeps_the_sessions_is_unchanged():
    assert KEEPING == KEEP


def test_the_terms_with_a_cookie_file_keep_their_format():
    stored = bytes.fromhex("7465726d7301405e0000000000000001") + bytes(16)
    assert pack_terms(terms := Terms(120.0, cookie_file=True), bytes(16)) == stored
    assert terms_in(stored) == terms
