"""The text of `quorate --help`: the common commands, and then the others by subject.

It imports nothing, so that it is printed immediately. A new command needs a line here; a test checks that.
"""

GROUPS = {
    "Common commands": {
        "demo": "Run three nodes here, kill them, cut their network, and check.",
        "node": "Run a node until SIGTERM or Ctrl-C.",
        "status": "Show a node, its singletons, and what keeps failing.",
        "health": "Check that a node is ready. Exit code 1 if not.",
        "drain": "Make a node hand everything over to the others.",
        "ui": "Serve the operator's page on this machine.",
        "jepsen": "Run clusters under faults, and check histories.",
    },
    "Singletons and jobs": {
        "singletons": "List where each singleton runs, or why it does not.",
        "jobs": "List periodic jobs; run, pause, resume or reset one.",
        "ensure": "Have a singleton run from now on.",
        "move": "Move a singleton with its state to a node, and keep it there.",
        "unpin": "Let the cluster choose the node of a singleton again.",
        "pause": "Stop a singleton, and keep its state.",
        "resume": "Let a paused or failed singleton run again.",
        "remove": "Stop a singleton for good, and delete its state.",
    },
    "Entities and stored state": {
        "entities": "Count entities, list their keys, show or delete one.",
        "outbox": "List saved messages that fail; retry or drop them.",
        "states": "Move the stored states to another state store.",
        "accept-states": "Take a state store over, with whatever states it has.",
    },
    "Names and processes": {
        "names": "List the names in the cluster, with their owners.",
        "whereis": "Show which process has a name, and which wait for it.",
        "release": "Free a stuck name or lock.",
        "shed": "End claims at a rate, so that devices reconnect elsewhere.",
        "once": "Run a command while no other copy runs it, or on a schedule.",
        "processes": "List processes of a node, the longest mailboxes first.",
        "process": "Show what a process is doing, and what it waits for.",
        "trace": "Show the messages of one object as they come.",
    },
    "Nodes": {
        "members": "List the nodes, and change which of them vote.",
        "cordon": "Place no more singletons on a node.",
        "uncordon": "Let a cordoned node get singletons again.",
        "top": "Show the views of the operator's page in this terminal.",
        "certs": "Make certificates for TLS.",
        "runner": "Run a runner of a pool. Only the pool starts it.",
    },
    "The coordination store": {
        "backup": "Write the whole store to a file.",
        "restore": "Create a new cluster with the state of an old one.",
        "recover": "Compare the surviving data directories of a lost majority.",
        "store": "Copy a store, or repair one in etcd.",
    },
    "The manual": {
        "docs": "Print a page of the manual, or the section that an error cites.",
    },
}

_HEAD = """\
Usage: quorate [--version] [-h | --help] COMMAND [ARGS]...

Run and inspect a cluster of processes, names and singletons."""

_FOOT = """\
`quorate COMMAND --help` shows the options of a command.
Exit codes: 0 success, 1 failure, 2 wrong usage or setting, 3 no response or
no quorum, 130 Ctrl-C. Those of `jepsen` are verdicts."""


def overview() -> str:
    """Return the text, which fits into 80 columns."""
    groups = [
        "\n".join([f"{title}:", *(f"  {name:<15}{summary}" for name, summary in commands.items())])
        for title, commands in GROUPS.items()
    ]
    return "\n\n".join([_HEAD, *groups, _FOOT])
