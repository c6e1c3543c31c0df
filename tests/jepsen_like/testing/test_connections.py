"""Connected clients dial again when their connection closes, and can leave one half open."""

import pytest

import quorate
from quorate.jepsen_like import Clients, Connection, History, Simulation, simulate

calm = quorate.sim_test(seeds=1, nodes=3, faults="none", time_s=3)


async def hold(node: quorate.Node, connection: Connection) -> None:
    await connection.wait_closed()


@calm
async def test_a_client_dials_again_after_a_close_and_after_a_death(
    clients: Clients, sim: Simulation
) -> None:
    client = clients.connect(hold, "c", on="n1", drop_every_s=None)
    await sim.run_for(0.1)
    sim.kill("n1")
    await sim.run_for(1.1)
    assert (client.newest.number, client.newest.closed) == (2, False)
    assert client.newest.node != "n1"
    client.newest.close()
    await sim.run_for(1.1)
    assert [one.closed for one in client.connections] == [True, True, False]


@calm
async def test_only_the_handler_of_a_half_open_connection_runs_on(clients: Clients, sim: Simulation) -> None:
    running: dict[int, quorate.Node] = {}

    async def serve(node: quorate.Node, connection: Connection) -> None:
        running[connection.number] = node
        await connection.wait_closed()
        del running[connection.number]

    client = clients.connect(serve, "c", on="n1", drop_every_s=None)
    client.reconnect(on="n2", half_open=True)
    client.reconnect(on="n3")
    await sim.run_for(1.1)
    assert running == {1: sim.node("n1"), 3: sim.node("n3")}
    assert [one.half_open for one in client.connections] == [True, False, False]
    client.connections[0].close()
    await sim.run_for(1.1)
    assert (list(running), client.newest.number) == ([3], 3)


@calm
async def test_an_error_of_the_cluster_only_closes_the_connection(clients: Clients, sim: Simulation) -> None:
    async def refuse(node: quorate.Node, connection: Connection) -> None:
        raise quorate.NoQuorum("planted")

    client = clients.connect(refuse, "c", drop_every_s=None)
    await sim.run_for(1.1)
    assert client.newest.number > 1


@pytest.mark.xfail(raises=KeyError, strict=True)
@quorate.sim_test(seeds=1, nodes=1, faults="none", shrink_s=0)
async def test_a_bug_in_a_handler_fails_the_test(clients: Clients, sim: Simulation) -> None:
    async def broken(node: quorate.Node, connection: Connection) -> None:
        raise KeyError("planted")

    clients.connect(broken, "c")
    await sim.run_for(0.1)


@calm
async def test_wrong_arguments_are_refused(clients: Clients) -> None:
    with pytest.raises(quorate.ConfigError, match="there is no node 'n9'"):
        clients.connect(hold, "c", on="n9")
    with pytest.raises(quorate.ConfigError, match="drop_every_s must be positive"):
        clients.connect(hold, "c", drop_every_s=0)
    with pytest.raises(quorate.ConfigError, match="async def handler"):
        clients.connect("c", hold)  # type: ignore[arg-type]


def test_drops_follow_from_the_seed_and_end_with_the_time() -> None:
    async def drops() -> list[str]:
        async with Simulation(seed=1) as sim:
            clients = Clients(sim, History(), until_s=sim.now + 2)
            client = clients.connect(hold, "c", drop_every_s=0.1)
            await sim.run_for(2)
            last = client.newest
            await sim.run_for(2)
            assert client.newest is last
            assert {one.half_open for one in client.connections[:-1]} == {True, False}
            clients.close()
            return list(map(repr, client.connections))

    assert simulate(drops) == simulate(drops)
