"""The `quorate` command. `main` reports expected errors as one line on stderr and an exit code, without a traceback."""

import sys
from collections.abc import Sequence

from .overview import overview
from .stdout import write

__all__ = ["main"]


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command and return its exit code. `failures.py` explains the codes."""
    given = list(sys.argv[1:] if arguments is None else arguments)
    try:
        code = _run(given)
        write(end="")  # flushes
    except BaseException as error:
        from .failures import is_expected

        if not is_expected(error):
            raise
        return _fail(error, as_json="--json" in given)
    return code if isinstance(code, int) else 0


def _run(given: list[str]) -> object:
    if given in ([], ["-h"], ["--help"]):  # these need neither the parser nor the library
        write(overview())
        return 0
    if given in (
        ["health"],
        ["health", "--live"],
    ):  # probes; loading the other commands would double their cost
        from .health import check_health

        check_health(live="--live" in given)
        return 0
    from typer.main import get_command

    from .app import app

    # Calling `app` would replace `sys.excepthook`, also in an application that uses Django's `call_command`.
    return get_command(app)(given, prog_name="quorate", standalone_mode=False)


def _fail(error: BaseException, *, as_json: bool) -> int:
    from .failures import complain, exit_code, one_line

    code = exit_code(error)
    complain(error)
    if as_json:
        from .output import print_json

        print_json({"error": {"type": type(error).__name__, "message": one_line(error), "exit_code": code}})
    return code
