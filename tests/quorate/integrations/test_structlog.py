"""The processor for structlog, in its own chain and in that for the records of `logging`."""

import io
import json
import logging

import structlog

import quorate
from quorate.integrations.structlog import add_fields
from quorate.jepsen_like import Simulation, simulate


def test_events_and_foreign_records_get_the_fields() -> None:
    out = io.StringIO()
    render = structlog.processors.JSONRenderer()
    log = structlog.wrap_logger(structlog.PrintLogger(out), processors=[add_fields, render])
    handler = logging.StreamHandler(out)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(processor=render, foreign_pre_chain=[add_fields])
    )

    class Talker(quorate.Singleton[None]):
        def talk(self) -> dict[str, object]:
            log.info("native")
            log.info("own", quorate_name="mine")
            logging.getLogger("app").warning("foreign")
            return quorate.log_fields()

        def crash(self) -> None:
            raise ValueError

    async def main() -> dict[str, object]:
        async with Simulation(nodes=1, exports=[Talker]) as sim:
            ref = await sim.node("n1").singleton(quorate.Name(Talker, "talker"))
            logging.root.addHandler(handler)
            fields = await ref.call(Talker.talk)
            ref.cast(Talker.crash)
            await sim.run_for(1)
            return fields

    try:
        fields = simulate(main)
    finally:
        logging.root.removeHandler(handler)
    log.info("outside")
    native, own, foreign, crash, outside = map(json.loads, out.getvalue().splitlines())
    assert len(fields) == 4
    assert (native, foreign) == (fields | {"event": "native"}, fields | {"event": "foreign"})
    assert own["quorate_name"] == "mine"
    assert fields.items() <= crash.items()
    assert outside == {"event": "outside"}
