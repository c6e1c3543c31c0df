"""Every engine fulfils the contract of the store's port."""

import pytest

from tests.consensus.engines.etcd.engine import ETCD
from tests.consensus.engines.memory.cluster import MEMORY
from tests.consensus.engines.raft.engine import MEMBER, PYSYNCOBJ, RAFT
from tests.consensus.engines.sql.engine import SIMULATED, SQLITE
from tests.support import run

from .conformance import Case, Engine, suite

REAL = [ETCD, SQLITE]
ENGINES = [MEMORY, RAFT, MEMBER, PYSYNCOBJ, SIMULATED, *REAL]


@pytest.mark.parametrize(
    ("engine", "case"),
    [
        pytest.param(
            engine, case, id=f"{engine.name}-{case.name}", marks=[pytest.mark.long] * (engine in REAL)
        )
        for engine in ENGINES
        for case in suite(engine)
    ],
)
def test_an_engine_keeps_the_promises_of_the_port(engine: Engine, case: Case) -> None:
    run(case.run(engine))


@pytest.mark.long
@pytest.mark.parametrize("case", suite(SIMULATED), ids=lambda case: case.name)
def test_postgres_keeps_them_too(postgres, case):
    run(case.run(postgres))
