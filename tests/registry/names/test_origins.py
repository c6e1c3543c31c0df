"""The origin in a name's record."""

from quorate.consensus import VALUE_LIMIT_BYTES
from quorate.core import Codec, Pid
from quorate.jepsen_like import Simulation
from quorate.registry.names.origins import Origin, dated, decode_origin, lock_time
from quorate.registry.names.registration import encode_record
from quorate.registry.names.survey import NameSurvey
from tests.registry.groups.support import simulated
from tests.registry.names.test_replacements import claim_on

PID = Pid("a@127.0.0.1:9101", 1, 2)
STORED = bytes.fromhex("776562 03 00001267 3ff8000000000000 02")


def test_the_stored_form_is_read_and_dated() -> None:
    record = encode_record(Codec(), PID, {"day": 3}, 5, STORED)
    assert decode_origin(record) == Origin("web", 4711, 1.5, is_lock=True)
    assert lock_time(dated(record, 9.0)) == 9.0


def test_the_largest_metadata_still_fits() -> None:
    room_bytes = VALUE_LIMIT_BYTES - len(encode_record(Codec(), PID, bytes(70_000), 5)) + 70_000
    record = encode_record(Codec(), PID, bytes(room_bytes), 5, STORED)
    assert len(record) == VALUE_LIMIT_BYTES and decode_origin(record) is None and dated(record, 9.0) == record


@simulated(nodes=1)
async def test_new_metadata_keeps_the_age(sim: Simulation) -> None:
    claim, registry = await claim_on(sim, "n1"), sim.node("n1").registry
    before = await sim.start("n1", NameSurvey(registry).lookup("x"))
    await sim.start("n1", registry.register("x", claim.pid, metadata=1))
    after = await sim.start("n1", NameSurvey(registry).lookup("x"))
    assert before and after and before.entry != after.entry
    assert before.holder and before.holder.origin and before.holder == after.holder
