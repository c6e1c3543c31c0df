"""First mistakes in a script are reported, with advice that fits."""

import re

import pytest

from .programs import Programs

pytestmark = pytest.mark.long

START = 'quorate.start(exports=[job], store=__import__("pathlib").Path.cwd() / "quorate.db", preset="wan")'
GLOBALS = f"""
    import quorate, config
    from tools import *
    DRY, POOL, LATE, UNREAD, RUNS, SAME = False, None, 0, 0, 0, [set("abcdef"), object(), "x" * 100_000]

    def helper():
        return [POOL for _ in SAME], config.OPTIONS, __name__

    @quorate.every(0.1)
    def job():
        global RUNS
        RUNS += 1
        say("run", RUNS, DRY, LATE, len(helper()))

    if __name__ == "__main__":
        DRY, POOL, UNREAD, config.OPTIONS["token"] = True, object(), 1, "hunter2"
        cluster = {START}
        wait("late")
        LATE = 1
        cluster.wait()
"""


def test_globals_that_differ_in_the_child_are_named_without_their_values(programs: Programs) -> None:
    programs.write(script=GLOBALS, config="OPTIONS = {}")
    script = programs.start("script.py")
    script.says("run 3")
    assert "job reads DRY" in script.output()
    (programs.folder / "late").touch()
    script.says("job reads LATE")
    assert set(re.findall(r"job reads (\S+),", script.output())) == {"DRY", "POOL", "config.OPTIONS", "LATE"}
    assert "hunter2" not in script.output()


@pytest.mark.parametrize("end", ["", ".stop()", ".wait(0)"])
def test_a_script_that_forgets_to_wait_is_warned(end: str, programs: Programs) -> None:
    programs.write(script=f"import quorate\n@quorate.every(1)\nasync def job(): ...\n{START}{end}")
    script = programs.start("script.py")
    assert script.wait(90) == 0
    assert ("call wait()" in script.output()) == (not end)


DECORATED = f"""
    import functools, quorate

    def traced(function):
        return functools.wraps(function)(lambda: function())

    @quorate.every(0.1)
    @traced
    async def job(): ...

    {START}.wait()
"""


def test_a_synchronous_decorator_is_blamed_for_a_coroutine_that_nothing_runs(programs: Programs) -> None:
    programs.write(script=DECORATED)
    assert "decorator" in programs.start("script.py").says(r"TypeError: .*nothing runs.*\n")[0]
