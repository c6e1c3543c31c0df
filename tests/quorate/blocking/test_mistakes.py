"""First mistakes in a script are reported, with advice that fits."""

import re

import pytest

from .programs import Programs

pytestmark = pytest.mark.long

START = 'quorate.start(exports=[job], store=__import__("pathlib").Path.cwd() / "quorate.db", preset="wan")'
GLOBALS = f"""
    import quorate, config, os
    from tools import *
    POOL, LATE, UNREAD, RUNS, SAME = None, 0, 0, 0, [set("abcdef"), object(), "x" * 100_000]
    PID = os.getpid()

    def helper():
        return [POOL for _ in SAME], config.OPTIONS, __name__

    @quorate.every(0.1)
    def job():
        global RUNS
        RUNS += 1
        say("run", RUNS, PID, LATE, len(helper()))

    if __name__ == "__main__":
        RUNS, POOL, UNREAD, config.OPTIONS["token"] = 7, object(), 1, "hunter2"
        cluster = {START}
        wait("late")
        LATE = 1
        cluster.wait()
"""


def test_globals_that_differ_in_the_child_are_named_without_their_values(programs: Programs) -> None:
    programs.write(script=GLOBALS, config="OPTIONS = {}")
    script = programs.start("script.py")
    script.says("run 3")
    assert "job reads POOL" in script.output()
    (programs.folder / "late").touch()
    script.says("job has not run, because it would read an outdated LATE")
    assert set(re.findall(r"job reads (\S+),", script.output())) == {"PID", "POOL", "RUNS", "config.OPTIONS"}
    assert "hunter2" not in script.output()


DRY_RUN = f"""
    import quorate
    from tools import *
    DRY = False

    @quorate.every(0.1)
    def job():
        say("pays nothing" if DRY else "pays the money")

    if __name__ == "__main__":
        DRY = True
        {START}.wait()
"""


def test_a_job_does_not_run_with_a_setting_that_the_script_has_replaced(programs: Programs) -> None:
    programs.write(script=DRY_RUN)
    script = programs.start("script.py")
    script.says("outdated DRY.* Set it at import")
    assert "pays the money" not in script.output()


@pytest.mark.nightly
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
