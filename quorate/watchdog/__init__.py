"""The watchdog: a second process beside a node, which has the node's session closed as soon as the node is dead.

1. While the node lives, it tells its watchdog what to say after its death: a `Testimony` (`keeper.py`).
2. The kernel tells the watchdog that the node's process has exited (`core/children/watchdog_process.py`).
3. The watchdog connects to the other voters as the command line does, and gives them the testimony (`testimony.py`).
4. They close that session through the log (`StoreClient.close_session_of_dead`).

With PostgreSQL, the watchdog appends that command to the log itself, instead of steps 3 and 4 (`database.py`).

A testimony names one session of one cluster, which only the dead process ever held. So it does no harm if it is outdated, late
or repeated. If any step fails, the session expires as it does without a watchdog. The watchdog is no node: it has no session,
and no connection until it testifies.
"""
