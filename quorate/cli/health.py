"""`quorate health`. Probes run it every few seconds, so it imports only what a request to a node needs."""

from . import connect
from .failures import CommandFailed
from .options import ACCESS, Access
from .stdout import write


def check_health(*, live: bool, at: str | None = None, access: Access = ACCESS, json: bool = False) -> None:
    """Print "ready" or "live". Raises `CommandFailed` if the node is not, and the errors of `connect.ask`."""
    found = connect.expect(dict, connect.ask(at, "health", access=access), "health")
    if json:
        from .output import print_json  # slow to import

        print_json(found)
    wanted = "live" if live else "ready"
    if not found.get(wanted):
        raise CommandFailed(str(found.get("why")))
    if not json:
        write(wanted)
