"""A real node reports the hooks that it runs while it stops."""

import pytest

import quorate


class Baton(quorate.Singleton[int], name="baton"):
    def hand_over(self) -> int:
        return 1

    def touch(self) -> None:
        pass


async def touch(node) -> None:
    baton = await node.singleton(quorate.Name(Baton, "baton"))
    await baton.call(Baton.touch)


@pytest.mark.long
@pytest.mark.real_cluster(nodes=1, exports=[Baton], require_hooks=True)
def test_the_hand_over_of_a_stop_meets_require_hooks(real_cluster, nemesis):
    real_cluster.insist(touch)
    with nemesis.fault("restart-drain", "n1"):
        assert real_cluster.call(touch).type == "fail"
    real_cluster.insist(touch)
