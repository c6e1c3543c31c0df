"""Importing this makes the process look like Windows to Quorate's modules, which must not be imported yet.

The standard library and other packages keep the real system, because their Windows sides cannot be loaded here.
"""

import asyncio
import builtins
import selectors
import socket
import sys
from types import ModuleType, SimpleNamespace

ABSENT = ("fcntl", "grp", "pty", "pwd", "resource", "termios", "tty", "uvloop")
LACKS = {
    "os": """
        chown fchmod fchown fdatasync fork getegid geteuid getgid getloadavg getpgid getuid killpg memfd_create mkfifo nice
        pidfd_open posix_spawn pread pwrite register_at_fork sched_getaffinity setpgid setsid statvfs sysconf uname wait waitid
        O_ASYNC O_CLOEXEC O_DIRECTORY O_NOFOLLOW O_NONBLOCK WNOHANG
    """,
    "signal": """
        alarm pthread_kill pthread_sigmask setitimer SIG_BLOCK SIGALRM SIGCHLD SIGCONT SIGHUP SIGKILL SIGPIPE SIGQUIT SIGSTOP
        SIGUSR1 SIGUSR2 SIGVTALRM SIGWINCH SIGXFSZ
    """,
    "socket": "AF_UNIX MSG_DONTWAIT SO_REUSEPORT",
    "select": "epoll poll",
    "time": "clock_gettime clock_gettime_ns pthread_getcpuclockid tzset CLOCK_BOOTTIME CLOCK_MONOTONIC",
    "sys": "",
}
OTHER = {("sys", "platform"): "win32", ("os", "name"): "nt"}
real_import = builtins.__import__


def view_of(name):
    real, lacks = real_import(name), set(LACKS[name].split())

    class View(ModuleType):
        def __getattribute__(self, attribute):
            if attribute in lacks:
                raise AttributeError(f"Windows has no {name}.{attribute}")
            return OTHER.get((name, attribute)) or getattr(real, attribute)

        def __setattr__(self, attribute, value):
            setattr(real, attribute, value)

    return View(name)


MODULES = {name: view_of(name) for name in LACKS}
MODULES["msvcrt"] = SimpleNamespace(locking=lambda descriptor, mode, length: None, LK_NBLCK=2)


def caller_is_quorate():
    return sys._getframe(2).f_globals.get("__name__", "").partition(".")[0] == "quorate"


def windows_import(name, globals=None, locals=None, fromlist=(), level=0):
    if not level and caller_is_quorate() and name in ABSENT:
        raise ModuleNotFoundError(f"Windows has no {name}", name=name)
    if not level and caller_is_quorate() and name in MODULES:
        return MODULES[name]
    return real_import(name, globals, locals, fromlist, level)


def not_on_the_proactor(method):
    def refusing(*arguments):
        if caller_is_quorate():
            raise NotImplementedError
        return method(*arguments)

    return refusing


def only_for_sockets(register):
    def checking(selector, file, *arguments, **options):
        if caller_is_quorate() and not isinstance(file, socket.socket):
            raise OSError("Windows has no selector for pipes")
        return register(selector, file, *arguments, **options)

    return checking


builtins.__import__ = windows_import
selectors.DefaultSelector.register = only_for_sockets(selectors.DefaultSelector.register)
for one in ("add_reader", "add_writer", "add_signal_handler"):
    setattr(asyncio.SelectorEventLoop, one, not_on_the_proactor(getattr(asyncio.SelectorEventLoop, one)))
