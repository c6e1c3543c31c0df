"""Completion offers only what users call. Each name here is in the API reference, and so is a promise.

What only the library needs has an underscore, or belongs to `lowlevel`.
"""

from quorate.jepsen_like.simulation import Simulation, simulate

NODE = """
    alone applications call close connect cut_links describe_process down drain entities entity exit export
    exports failed groups health hybrid_time is_linked jobs limit_rate link_stats listed members
    monitor_members multicall name named namespace nodes on_nodes open pending_calls pid pool pools
    process_info processes ready ref registry send send_after send_nowait send_patiently set_tracer show
    singleton singletons spawn spawn_on start start_application start_on status stop_application
    stop_applications store sys tasks unwatch version vitals watch whereis yielded
"""
REGISTRY = """
    claims compare_and_set count drain lock lookup named names page peek peek_names register register_many
    register_or_get unregister wait_for watch whereis whereis_or_start
"""
SINGLETONS = """
    accept_state_store cordoned count create drain draining ensure entities entity get hidden_states isolated
    members move page parked partition_of partitions pause pid_of ref_of remove resume running status
    status_of why_worse_than_older
"""


def offered(thing: object) -> set[str]:
    return {name for name in dir(thing) if not name.startswith("_")} - {"lowlevel"}


def test_a_node_its_registry_and_its_singletons_offer_only_what_users_call() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=1) as sim:
            node = sim.node("n1")
            assert offered(node) == set(NODE.split())
            assert offered(node.registry) == set(REGISTRY.split())
            assert offered(node.singletons) == set(SINGLETONS.split())

    simulate(main)
