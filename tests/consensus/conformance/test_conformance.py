"""Every engine fulfils the contract of the store's port."""

import pytest

from tests.consensus.engines.etcd.engine import ETCD
from tests.consensus.engines.memory.cluster import MEMORY
from tests.consensus.engines.raft.engine import MEMBER, PYSYNCOBJ, RAFT
from tests.support import run

from .conformance import Case, Engine, suite

ENGINES = [MEMORY, RAFT, MEMBER, PYSYNCOBJ, ETCD]


@pytest.mark.parametrize(
    ("engine", "case"),
    [
        pytest.param(
            engine, case, id=f"{engine.name}-{case.name}", marks=[pytest.mark.long] * (engine is ETCD)
        )
        for engine in ENGINES
        for case in suite(engine)
    ],
)
def test_an_engine_keeps_the_promises_of_the_port(engine: Engine, case: Case) -> None:
    run(case.run(engine))
