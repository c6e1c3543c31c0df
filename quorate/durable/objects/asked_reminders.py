"""Turns the arguments of `set_reminder` into a reminder, for any kind of object."""

from inspect import isasyncgenfunction
from typing import Any

from quorate.core import method_name
from quorate.core.runtime.signatures import signature
from quorate.durable.reminders.reminder import Reminder, first_time
from quorate.registry.objects.runtime import AskedReminder
from quorate.registry.objects.singleton import Singleton


def checked_reminder(server: Singleton[Any], asked: AskedReminder) -> Reminder:
    """Check the arguments of `set_reminder`."""
    method, args, after_s, at, every_s, name = asked
    keeper, kernel = server._quorate_runtime.host("set reminders"), server._quorate_cell.kernel
    called = method_name(method)
    if isasyncgenfunction(method):
        raise TypeError(f"a reminder cannot call the generator {called!r}; give it a method without `yield`")
    if called not in server._quorate_methods:
        raise TypeError(f"{type(server).__qualname__} has no public method {called!r}")
    if name is not None and not (isinstance(name, str) and name):
        raise TypeError(f"the name of a reminder must be a str that is not empty, not {name!r:.100}")
    signature(server._quorate_methods[called]).bind(server, *args)
    now, arguments = kernel.clock.wall(), kernel.codec.encode_call(args, {}, stored=True)
    due = first_time(now, after_s, at, every_s)
    reminder = Reminder(
        keeper.key,
        name or called,
        called,
        arguments,
        due,
        every_s,
        None if at else due - now,
        named=bool(name),
    )
    reminder.require_fits()
    if server._quorate_runtime.listener is not None:
        when = f"for {at}" if at else f"in {due - now:,.6g} s"
        again = f", then every {every_s:,g} s" if every_s else ""
        server._quorate_runtime.listener.sets_reminder(called, arguments, when + again)
    return reminder
