"""The runs of the controls, and the verdicts that they must have."""

import asyncio
from dataclasses import dataclass

from quorate.jepsen_like.real.runner import RealRun
from quorate.jepsen_like.real.spec import RealSpec


@dataclass(frozen=True, slots=True)
class Trial:
    """A run on three nodes. `convicted_by` is the checker that must find it invalid. If that is empty, it must be valid."""

    workload: str
    faults: str
    time_s: int
    convicted_by: str = ""

    @property
    def command(self) -> str:
        return f"quorate jepsen run --workload {self.workload} --nodes 3 --faults {self.faults} --time {self.time_s}"

    def problem(self) -> str | None:
        """Run it as `command` does. Return the verdicts if they are not as expected."""

        async def run() -> str | None:
            record = await RealRun(RealSpec(self.workload, 3, 1, self.faults, self.time_s)).run()
            invalid = [verdict.checker for verdict in record.verdicts if verdict.outcome == "invalid"]
            expected = self.convicted_by in invalid if self.convicted_by else record.outcome == "valid"
            return None if expected else "\n".join(map(str, record.verdicts))

        return asyncio.run(run())


TRIALS = (
    Trial("etcd", "kill,pause,restart,partition,link", 60),
    Trial("erlang-global", "none", 10),
    Trial("erlang-global", "partition-one", 30, "claims"),
    Trial("pysyncobj", "none", 10),
    Trial("pysyncobj", "partition-leader", 40, "linearizable"),
)
