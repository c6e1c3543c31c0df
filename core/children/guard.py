"""The guard: a program that runs a command, and kills it with all that it has started when a deadline passes.

    node ── backstop ── guard ── command ── ...

It runs as a script, with the standard library only, in a session of its own. So it goes on when the node is paused, also with
its process group. The node postpones the deadline through a pipe; `guarded_child.py` is that side. Invariants:

* The command is killed when the deadline passes, the node dies, or the pipe ends. The guard never waits for the node.
* If the guard or its backstop is killed, the other one kills the command. If both are, Linux kills its process group.
* Both exit only when nothing is left of the command. Until then they hold the node's lifelines (`lifelines.py`).
"""

import os
import select
import signal
import struct
import sys
import time
from contextlib import suppress

if sys.platform != "win32":
    import fcntl

ORDER = struct.Struct("d?")  # the deadline, and whether to stop
LOOK_S = 0.1  # between looks at the clock, because `poll` does not count the time that the machine sleeps
EXITED, STOPPED, EXPIRED, UNGUARDED, REFUSED = "exited", "stopped", "expired", "unguarded", "refused"
KILLED = -9  # the exit code after SIGKILL. Windows lacks that signal, but runs simulated children
_PR_SET_CHILD_SUBREAPER = 36


def now() -> float:
    """The time on a clock that all processes of this machine share."""
    try:
        return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))
    except OSError:  # a sandbox that does not allow this clock
        return time.clock_gettime(time.CLOCK_MONOTONIC)


class Family:
    """The process group of the command and, on Linux, the descendants that have left it. `code` is the command's exit code."""

    def __init__(self, group: int) -> None:
        self._group = group
        self._leader = group
        self.code: int | None = None

    def lives(self) -> bool:
        """Reap the dead, and return whether any process is left."""
        try:
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if ended[0] == self._leader:
                    self.code = os.waitstatus_to_exitcode(ended[1])
        except ChildProcessError:
            return self._signal_group(0)
        self._signal_group(0)
        return True

    def send(self, number: int) -> None:
        self._signal_group(number)
        for process in _descendants():
            with suppress(OSError):
                if os.getpgid(process) != self._group:
                    os.kill(process, number)

    def kill(self) -> None:
        """Returns when all are dead."""
        pause_s = 0.001
        while self.lives():
            self.send(signal.SIGKILL)
            time.sleep(pause_s)
            pause_s = min(2 * pause_s, LOOK_S)

    def _signal_group(self, number: int) -> bool:
        try:
            if self._group:
                os.killpg(self._group, number)
        except ProcessLookupError:
            self._group = 0  # another group may get its number
        except PermissionError:  # they run as another user, so they can only be waited for
            pass
        return bool(self._group)


def _descendants() -> list[int]:
    children: dict[int, list[int]] = {}
    with suppress(OSError):
        if os.readlink("/proc/self") == str(
            os.getpid()
        ):  # otherwise it numbers the processes of another namespace
            for name in filter(str.isdigit, os.listdir("/proc")):
                with suppress(OSError, IndexError), open(f"/proc/{name}/stat", "rb") as file:
                    children.setdefault(int(file.read().rpartition(b")")[2].split()[1]), []).append(int(name))
    found = [os.getpid()]
    for process in found:
        found.extend(children.pop(process, ()))
    return found[1:]


class Guard:
    """`orders`, `report`, `roll` (-1: none) and `passed` are file descriptors. The command gets those in `passed`."""

    def __init__(self, arguments: list[str]) -> None:
        own, passed, lifelines = ([int(one) for one in text.split()] for text in arguments[:3])
        self._node, self._orders, self._report, self._roll = own
        self._grace_s, self._command = float(arguments[3]), arguments[4:]
        self._passed = passed
        self._backstop = os.getpid()
        self._deadline, self._stops = 0.0, False
        for fd in (*own[1:], *lifelines):
            if fd >= 0:
                os.set_inheritable(fd, False)
        os.set_blocking(self._orders, False)

    def run(self) -> None:
        """The backstop. Both processes keep the signals blocked that are meant for a whole service."""
        signal.pthread_sigmask(signal.SIG_SETMASK, signal.valid_signals() - {signal.SIGCHLD})
        signal.signal(signal.SIGCHLD, lambda *_: None)
        self._take_charge()
        if not process_exists(self._node):  # its watchdog may have found the roll empty
            return
        groups, group = os.pipe()
        if not (guard := os.fork()):
            os.setpgid(0, 0)
            self._take_charge()
            self._guard(group)
            os._exit(0)
        os.close(group)
        if status := os.waitpid(guard, os.WUNTRACED)[1]:
            if os.WIFSTOPPED(status):
                os.kill(guard, signal.SIGKILL)
            Family(int(os.read(groups, 32) or 0)).kill()

    def _take_charge(self) -> None:
        """Sign the roll, and adopt orphans."""
        if self._roll >= 0:
            fcntl.lockf(self._roll, fcntl.LOCK_SH)
        if sys.platform == "linux":
            with suppress(ImportError, OSError, AttributeError):
                import ctypes

                ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (1, 0, 0, 0)))

    def _guard(self, group: int) -> None:
        woken, wake = os.pipe()
        os.set_blocking(wake, False)
        signal.set_wakeup_fd(wake, warn_on_full_buffer=False)
        if (why := self._why_kill()) or self._stops:
            self._tell(why or STOPPED, -signal.SIGTERM)
            return
        tripwire, _ = os.pipe()  # only this process keeps the other end
        if not (command := os.fork()):
            self._become_command(group, tripwire)
        with suppress(OSError):  # it has done so itself
            os.setpgid(command, command)
        for fd in self._passed:
            os.close(fd)
        family = Family(command)
        try:
            why = self._watch(family, woken)
        finally:
            family.kill()
        self._tell(why, family.code or 0)

    def _become_command(self, group: int, tripwire: int) -> None:
        try:
            os.setpgid(0, 0)
            os.write(group, b"%d" % os.getpid())
            if sys.platform == "linux":
                with suppress(OSError):  # have the kernel kill the group when the pipe ends
                    tripwire = fcntl.fcntl(tripwire, fcntl.F_DUPFD, 100)  # shell scripts use the low numbers
                    fcntl.fcntl(tripwire, fcntl.F_SETOWN, -os.getpid())
                    fcntl.fcntl(tripwire, fcntl.F_SETSIG, signal.SIGKILL)
                    fcntl.fcntl(tripwire, fcntl.F_SETFL, os.O_ASYNC)
            for number in (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGTERM, signal.SIGINT):
                signal.signal(number, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_SETMASK, ())
            self._execute(tripwire)
        except OSError as error:
            self._tell(REFUSED, error.errno or 0)
        finally:
            os._exit(127)

    def _execute(self, tripwire: int) -> None:
        """Become the command, which has to keep `tripwire` open."""
        os.execvp(self._command[0], self._command)

    def _watch(self, family: Family, woken: int) -> str:
        """Return why the command ends, when nothing is left of it or the rest has to be killed."""
        why, grace_ends = "", float("inf")
        events = select.poll()
        events.register(self._orders, select.POLLIN)
        events.register(woken, select.POLLIN)
        while family.lives() and now() < grace_ends:
            if fatal := self._why_kill():
                return fatal if family.code is None else why or EXITED
            if not why and (self._stops or family.code is not None):
                why, grace_ends = STOPPED if family.code is None else EXITED, now() + self._grace_s
                family.send(signal.SIGTERM)
            left_s = min(self._deadline, grace_ends) - now()
            if woken in dict(events.poll(1000 * max(0.0, min(left_s, LOOK_S)))):
                os.read(woken, 4096)
        return why or EXITED

    def _why_kill(self) -> str:
        """Read the node's orders. Returns "" if the command may go on."""
        at = now()  # first, so that no order that was in time is overlooked
        with suppress(BlockingIOError):
            while order := os.read(self._orders, ORDER.size):
                self._deadline, self._stops = ORDER.unpack(order)
            return EXPIRED
        if at >= self._deadline or not process_exists(self._node):
            return EXPIRED
        return "" if os.getppid() == self._backstop else UNGUARDED

    def _tell(self, why: str, code: int) -> None:
        with suppress(OSError):  # the node is dead
            os.write(self._report, b"%s %d\n" % (why.encode(), code))


def process_exists(process: int) -> bool:
    try:
        os.kill(process, 0)
    except OSError as error:
        return not isinstance(error, ProcessLookupError)
    return True


if __name__ == "__main__":
    Guard(sys.argv[1:]).run()
    os._exit(0)  # a takeover may wait for this exit
