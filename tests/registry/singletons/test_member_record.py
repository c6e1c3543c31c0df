"""When a node writes its member record."""

from unittest.mock import patch

from quorate import Name, Singleton
from quorate.registry.singletons.member_record import MemberRecord
from tests.registry.groups.support import simulated


class Early(Singleton[None]):
    pass


class Late(Singleton[None]):
    pass


@simulated(nodes=1, exports=[Early])
async def test_a_creation_renews_the_record_only_after_a_new_export(sim):
    node = sim.node("n1")
    await node.singleton(Name(Early, "first"))
    await sim.run_for(1)
    with patch.object(MemberRecord, "changed", autospec=True) as changed:
        await node.singleton(Name(Early, "second"))
        assert not changed.called
        node.export(Late)
        await node.singleton(Name(Late, "third"))
        assert changed.called
