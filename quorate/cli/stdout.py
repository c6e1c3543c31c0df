"""Prints the result of a command. If its reader has exited, as `head` does, the command still ends with its own exit code.

A command that streams without end, or much data, writes to `sys.stdout` instead, so that it stops with its reader.
"""

import os
import sys


def write(text: str = "", *, end: str = "\n", flush: bool = True) -> None:
    try:
        print(text, end=end, flush=flush)
    except BrokenPipeError:
        discard_the_rest()


def discard_the_rest() -> None:
    """This includes what is buffered, which the interpreter would try to flush when it exits."""
    with open(os.devnull, "wb") as nowhere:
        os.dup2(nowhere.fileno(), sys.stdout.fileno())
