"""The names, arguments and ports of releases before 0.7.0. Only what the manual of 0.7.0 shows is promised, so add none.

Each one warns with a `DeprecationWarning` that names its replacement and points at the caller's line.
Only modules that have moved, and the members that have moved to `node.lowlevel`, are silent.

The rest of the library knows only today's names, and a test runs it without this module. The last line of a package's `__init__.py` calls its `install_in_...`,
which adds the old ones from outside. A module that is loaded later than its package calls `install_in_module`.
So they are there however a name is reached. Type checkers and the reference do not
see them.

`import quorate` loads this module, so at its top it imports no package of Quorate, and nothing slow.
"""

from __future__ import annotations

import contextlib
import dis
import functools
import importlib
import inspect
import sys
import warnings
from collections.abc import Callable, Collection, Iterable, Mapping
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType, SimpleNamespace
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import ssl

    from quorate import consensus, core  # noqa: TC004 (`install_in_core` and `install_in_consensus` set them)
    from quorate.core.runtime.ports import ServerTLS

Function = Callable[..., Any]
Keywords = dict[str, Any]
Translate = Callable[[tuple[Any, ...], Keywords], tuple[Any, ...]]

_MISSING: Any = object()
_IMPORTING = ("IMPORT_NAME", "IMPORT_STAR", "CALL_INTRINSIC_1")  # the last is `import *` since Python 3.12


def install_in_root() -> None:
    """Add the old names to `quorate` itself."""
    _exported_later("quorate", "Reply", lambda: sys.modules["quorate"].CallerError, "CallerError")
    sys.meta_path.append(
        _MovedModules(
            move="configuration.move",
            node_config="configuration.config",
            node_name="configuration.name",
            node_options="node configuration.options",
            rejoining="configuration.rejoining",
            runner_node="node configuration.runner",
        )
    )


def install_in_core(package: Any) -> None:
    """Add the old names to `quorate.core`."""
    globals()["core"] = package
    _exported("quorate.core", "Reply", core.CallerError, "CallerError")
    _install_servers()
    _install_settings()
    _install_nodes()
    _install_helpers()


def install_in_consensus(package: Any) -> None:
    """Add the old names to `quorate.consensus`."""
    globals()["consensus"] = package
    _exported("quorate.consensus", "Lane", consensus.StoreChannel, "StoreChannel")
    _keywords(consensus.Transport, "send", lane="channel")


def install_in_registry(registry: Any) -> None:
    """Add the old names to `quorate.registry`."""
    _keywords(registry.Registry, "register", lost="on_lost")
    for kind in (registry.Registry, registry.Singletons):
        _port(kind, "__init__", "store", _store)
    _port(registry.Singletons, "__init__", "disk", _disk)
    events = "want_changed partitioned_changed place_changed owner_changed failure_changed members_changed"
    parts = registry.singletons.parts.Parts
    _behind(registry.Singletons, "_parts", parts, f"message_arrived host_down not_sent node_up {events}")


def install_in_module(name: str) -> None:
    """Add the old names to a module that its package does not load."""
    install = {
        "quorate.consensus.engines.memory.store": _install_memory_store,
        "quorate.consensus.engines.raft.recovery": _install_raft_config,
        "quorate.consensus.engines.raft.store": _install_raft_store,
        "quorate.consensus.storage": _install_storage,
        "quorate.core.admin.client": _install_admin_client,
        "quorate.registry.state.models.table": _install_table,
        "quorate.registry.objects.stored_state": _install_stored_state,
    }[name]
    install(sys.modules[name])


def install_in_harness(harness: Any) -> None:
    """Add the old names to `quorate.jepsen_like`."""
    workloads = harness.workloads
    for module in (harness, workloads, workloads.base):
        _exported(module.__name__, "Stage", workloads.SimContext, "RunContext")
    _exported(workloads.base.__name__, "Outcome", workloads.Outcome, "quorate.jepsen_like.workloads.Outcome")
    built_in = [workloads.WORKLOADS[name] for name in ("messages", "register", "registry", "singletons")]
    for kind in (workloads.Workload, *built_in):
        for method in ("begin", "act", "witness", "happened", "settle", "check"):
            if method in vars(kind):
                _keywords(kind, method, stage="context")
    for function in ("carry_out", "no_surprises", "probe"):
        _keywords(workloads.base, function, stage="context")
        setattr(workloads, function, getattr(workloads.base, function))
    workloads.SimContext.surprises = property(_Surprises)
    _positions(harness.RunSpec, 9, "order snapshot_after_bytes", lambda rest: isinstance(rest[0], str | None))
    for kind in (harness.FaultyNetwork, harness.simulation.network.HostNetwork):
        _keywords(kind, "create_server", ssl_context=("tls", _server_tls))
    _port(harness.FaultyNetwork, "__init__", "inner", _network)


def _install_servers() -> None:
    _member(core.GenServer, "asker", "caller")
    _keywords(core.GenServer, "reply", asker="caller")
    translated = core.GenServer.reply

    @functools.wraps(translated)
    def reply(self: Any, caller: Any = _MISSING, value: Any = _MISSING, **old: Any) -> None:
        if old or caller is _MISSING or value is _MISSING:
            given = {"caller": caller, "value": value, **old}
            translated(self, **{name: one for name, one in given.items() if one is not _MISSING})
        else:
            caller.reply(value)  # as the method itself does; a wrapper would cost each reply a call

    _set(core.GenServer, "reply", reply)
    _member(core.ProcessControl, "post", "submit")
    for method in ("run", "post"):
        _keywords(core.ProcessControl, method, beside="concurrent")
    _member(core.Request, "give", "reply")
    _member(core.Request, "refuse", "fail")
    _takes_reply()
    _takes_exports()
    _added(
        core.Tasks,
        "of",
        "process.tasks",
        lambda self, owner: core.Tasks(self._kernel, owner=owner, node=self._node),
    )


def _install_settings() -> None:
    _fields(
        core.LinkConfig,
        signal_frame_limit_bytes="message_limit_bytes",
        signal_buffer_bytes="high_water_bytes",
    )
    _positions(  # today, arguments 11 to 13 are seconds
        core.LinkConfig,
        9,
        "client_idle_s control_frame_limit_bytes message_limit_bytes control_buffer_bytes high_water_bytes "
        "handshakes_limit clients_limit listen_host",
        lambda rest: len(rest) >= 4 and all(type(one) is int and one >= 1024 for one in rest[1:4]),
    )
    _positions(core.ProcessConfig, 5, "mailbox", lambda rest: isinstance(rest[0], core.MailboxLimit | None))
    _fields(core.Runtime, watch_loop="monitor_loop")
    _port(core.Runtime, "__init__", "network", _network)
    _port(core.Runtime, "__init__", "disk", _disk)


def _install_nodes() -> None:
    from quorate.core.admin.server import AdminServer
    from quorate.core.lowlevel import LowLevel

    node = core.ProcessNode
    _exported("quorate.core", "Node", node, "ProcessNode")
    _behind(
        node,
        "lowlevel",
        LowLevel,
        "link_up link_down needs not_reached client on_channel send_channel control forward "
        "reaches link_problem link_forbidden",
    )
    _set(node, "handlers", property(lambda self: self.lowlevel.handlers))
    _member(node, "outward", "describe_process")
    _added(node, "add_admin", "admin.add", lambda self, op, handler: self.admin.add(op, handler))
    _added(AdminServer, "__call__", "admin.run", lambda self, op, args: self.run(op, args))
    _added(node, "creation_of", "the creation in NodeUp, or members()", _creation_of)
    _added(node, "drained", "send_patiently", _drained)
    _added(node, "evict", "Links.evict", _evict)
    _fields(core.Peer, incarnation="link_number")
    _wrap(core.Links, "__init__", _contexts, ["server_ssl", "client_ssl"])
    _added(core.Links, "drained", "Node.send_patiently", _link_drained)
    _added(core.Links, "known", "connected()", lambda self: self._peers.known())
    for kind in (core.Network, core.RealNetwork):
        _keywords(kind, "create_server", ssl_context=("tls", _server_tls))


def _install_admin_client(module: Any) -> None:
    _keywords(module.AdminClient, "__init__", client_ssl=("tls", lambda one: one and (one, one)))


def _install_helpers() -> None:
    for old, new in (
        ("decode_answer", "decode_result"),
        ("plain_error", "exception_parts"),
        ("show", "safe_repr"),
    ):
        _exported("quorate.core", old, getattr(core, new), new)
    _exported("quorate.core", "exported_servers", lambda exports: exports.servers(), "Exports.servers")
    _exported(
        "quorate.core", "is_call", lambda message: type(message) is core.Request, "isinstance with Request"
    )
    _exported("quorate.core", "interrupt", _interrupt, "ProcessControl.interrupt")
    _exported("quorate.core", "stop_process", _stop_process, "Node.exit")
    _takes_node("start_held", lambda started: started)
    _takes_node("start_proxy", lambda proxy: proxy.pid)


def _install_table(module: Any) -> None:
    """`Table(state, name)`."""
    table = module.Table

    def new_table(kind: type, /, *args: Any, **kwargs: Any) -> Any:
        if kind is table and len(args) + len(kwargs) == 2:
            _warn("Table(state, name)", "state[name]")
            kind = importlib.import_module("quorate.registry.objects.stored_state").TableView
        return object.__new__(kind)

    _set(table, "__new__", staticmethod(new_table))


def _install_stored_state(module: Any) -> None:
    """`StoredState(owned, key, ...)`. Outside a `Durable`, such a state is only in memory."""
    init = module.StoredState.__init__

    def parts_of_state(
        owned: Any,
        key: bytes,
        codec: core.Codec,
        clock: core.Clock,
        alive: Function,
        on_refusal: Function = lambda _: None,
        on_lost_change: Function = lambda _: None,
    ) -> tuple[Any, Any]:
        host = SimpleNamespace(alive=alive, refused=on_refusal, warn=on_lost_change)
        policies = importlib.import_module("quorate.registry.state.transactions.policies")
        journal = policies.PlainJournal(owned, key, codec, clock, host)
        journal.view = module.PlainView(codec, host)
        return journal, journal.view

    def init_state(self: Any, /, *args: Any, **kwargs: Any) -> None:
        if len(args) + len(kwargs) > 2:
            _warn("StoredState(owned, ...)", "the state of a running Durable")
            args, kwargs = parts_of_state(*args, **kwargs), {}
        init(self, *args, **kwargs)

    _set(module.StoredState, "__init__", init_state)


def _install_raft_config(module: Any) -> None:
    _fields(module.RaftStoreConfig, voters=("plan", module.VoterPlan.listed, lambda plan: plan.founders))
    _port(module.RaftStoreConfig, "__init__", "plan", _plan)


def _install_raft_store(module: Any) -> None:
    _wrap(module.RaftStore, "open", _transport, [])
    _keywords(module.RaftStore, "receive", lane="channel")


def _install_memory_store(module: Any) -> None:
    _added(module.MemoryBackend, "token", "Entropy.token(16)", lambda self: self._entropy.token(16))


def _install_storage(module: Any) -> None:
    _takes_label(module)
    _port(module, "open_data_dir", "disk", _disk)
    _set(module.DataDir, "cluster", property(_cluster, doc="Deprecated: use cluster_id."))


# -- kinds of aliases --------------------------------------------------------------------------------------


def _warn(old: str, new: str) -> None:
    """Warn in the name of the nearest caller outside this module, `dataclasses.replace` and `Request.__init__`."""
    inside = (__name__, "dataclasses", "quorate.core.processes.calls")
    frame: Any = sys._getframe()
    level = 1
    while frame.f_back is not None and frame.f_globals.get("__name__") in inside:
        frame, level = frame.f_back, level + 1
    warnings.warn(f"{old} is deprecated: use {new}", DeprecationWarning, stacklevel=level)


def _set(owner: Any, name: str, value: object) -> None:
    setattr(owner, name, value)


def _exported(module_name: str, old: str, value: object, new: str) -> None:
    """Keep a name of a module. `from module import *` brings it too, without a warning."""
    _exported_later(module_name, old, lambda: value, new)


def _exported_later(module_name: str, old: str, load: Callable[[], object], new: str) -> None:
    """Like `_exported`, for a value that is loaded at its first use."""
    module = sys.modules[module_name]
    others = vars(module).get("__getattr__")

    def find(name: str) -> object:
        if name == old:
            frame: Any = sys._getframe()
            while frame.f_globals is globals() or frame.f_code.co_filename.startswith("<frozen importlib"):
                frame = frame.f_back
            if dis.opname[frame.f_code.co_code[frame.f_lasti]] not in _IMPORTING:
                _warn(f"{module_name}.{old}", new)
            return load()
        if others is None:
            raise AttributeError(f"module {module_name!r} has no attribute {name!r}")
        return others(name)

    _set(module, "__getattr__", find)
    vars(module).get("__all__", []).append(old)


class _MovedModules:
    """Keeps modules of `quorate`: `old="new other"`. Each has the names of the modules that now have its content.

    It also keeps the folders of `core/values/moved.py`. An old folder is an empty package, whose modules are those of the new folder.
    """

    def __init__(self, **homes: str) -> None:
        self._homes = {f"quorate.{old}": new.split() for old, new in homes.items()}

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        loader: Any = self
        if not name.startswith("quorate.registry."):
            return ModuleSpec(name, loader) if name in self._homes else None
        from quorate.core.values.moved import FOLDERS, present_name

        today = present_name(name)
        if name in FOLDERS or (today != name and find_spec(today)):
            return ModuleSpec(name, loader, is_package=name in FOLDERS)
        return None

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        from quorate import lazy
        from quorate.core.values.moved import FOLDERS, present_name

        old = module.__name__
        if old in FOLDERS:
            vars(module)["__getattr__"], _ = lazy.exports(old, {})
        elif old in self._homes:
            for home in self._homes[old]:
                names = vars(importlib.import_module(f"quorate.{home}"))
                vars(module).update({name: one for name, one in names.items() if not name.startswith("__")})
        else:
            sys.modules[old] = importlib.import_module(present_name(old))  # the import returns this one


def _added(kind: type, old: str, new: str, function: Function) -> None:
    """Keep a method, which `function` implements."""

    @functools.wraps(function)
    def method(*args: Any, **kwargs: Any) -> Any:
        _warn(f"{kind.__name__}.{old}()", new)
        return function(*args, **kwargs)

    method.__name__, method.__doc__ = old, f"Deprecated: use {new}."
    _set(kind, old, _like(function, method))


def _member(kind: type, old: str, new: str) -> None:
    """Keep the name of a method."""
    _added(kind, old, f"{new}()", getattr(kind, new))


def _behind(kind: type, part: str, part_kind: type, names: str) -> None:
    """Keep methods that have moved to the attribute `part`. They do not warn: `Links(listener=node)` calls them."""

    def forwarder(name: str) -> Function:
        @functools.wraps(getattr(part_kind, name), assigned=("__name__", "__annotations__"))
        def method(self: object, *args: Any, **kwargs: Any) -> Any:
            return getattr(getattr(self, part), name)(*args, **kwargs)

        return method

    for name in names.split():
        _set(kind, name, forwarder(name))


def _like(function: Function, wrapper: Function) -> Function:
    """Make the wrapper of an `async def` a coroutine function."""
    if not inspect.iscoroutinefunction(function):
        return wrapper

    @functools.wraps(wrapper)
    async def awaited(*args: Any, **kwargs: Any) -> Any:
        return await wrapper(*args, **kwargs)

    # With the mark (Python 3.12), the warning comes at the call, also if a task awaits the result.
    mark: Function = getattr(inspect, "markcoroutinefunction", lambda _: awaited)
    marked: Function = mark(wrapper)
    return marked


def _wrap(
    owner: Any, name: str, translate: Translate, accepted: Iterable[str], only_with: Collection[str] = ()
) -> None:
    """Pass the arguments of each call through `translate`, which returns the positional ones and edits the others.

    If `only_with` names keywords, a call that has none of them is not translated.
    """
    function = getattr(owner, name)
    of_class = inspect.ismethod(function)
    function = function.__func__ if of_class else function

    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        if not only_with or (kwargs and not kwargs.keys().isdisjoint(only_with)):
            args = translate(args, kwargs)
        return function(*args, **kwargs)

    signature = inspect.signature(function)
    parameters = list(signature.parameters.values())
    for old in accepted:
        if old.startswith("**"):
            parameters.append(inspect.Parameter(old[2:], inspect.Parameter.VAR_KEYWORD))
        else:
            parameters.append(inspect.Parameter(old, inspect.Parameter.KEYWORD_ONLY, default=None))
    _set(wrapper, "__signature__", signature.replace(parameters=parameters))
    if name == "__init__" and "_quorate_init" not in vars(owner):
        _set(owner, "_quorate_init", function)  # for tools that find a class's attributes in its bytecode
    wrapped = _like(function, wrapper)
    _set(owner, name, classmethod(wrapped) if of_class else wrapped)


def _keywords(owner: Any, name: str, **renamed: Any) -> None:
    """Keep keyword arguments: `old="new"`, or `old=("new", convert)`.

    The old one wins over the new one, because `dataclasses.replace` passes both.
    """
    label = owner.__name__ if name == "__init__" else name
    rules = {old: new if isinstance(new, tuple) else (new, lambda one: one) for old, new in renamed.items()}

    def translate(args: tuple[Any, ...], kwargs: Keywords) -> tuple[Any, ...]:
        for old in rules:
            if old in kwargs:
                new, convert = rules[old][:2]
                _warn(f"{label}({old}=)", f"{new}=")
                kwargs[new] = convert(kwargs.pop(old))
        return args

    parameters = inspect.signature(getattr(owner, name)).parameters
    placed = {one.name for one in parameters.values() if one.kind is one.POSITIONAL_OR_KEYWORD}
    # A signature cannot give two names to one position.
    accepted = ["**deprecated"] if placed & {rule[0] for rule in rules.values()} else rules
    _wrap(owner, name, translate, accepted, only_with=rules)


def _fields(kind: type, **renamed: Any) -> None:
    """Keep fields of a dataclass, as arguments and as attributes: `old="new"`, or `old=("new", convert, back)`."""
    _keywords(kind, "__init__", **renamed)
    for old, rule in renamed.items():
        new, back = (rule, lambda one: one) if isinstance(rule, str) else (rule[0], rule[2])

        def read(self: object, old: str = old, new: str = new, back: Function = back) -> object:
            _warn(f"{kind.__name__}.{old}", new)
            return back(getattr(self, new))

        _set(kind, old, property(read, doc=f"Deprecated: use {new}."))


def _positions(kind: type, same: int, names: str, is_old: Callable[[tuple[Any, ...]], bool]) -> None:
    """Keep the order of the arguments after the first `same`, if `is_old` recognises it by their values."""

    def translate(args: tuple[Any, ...], kwargs: Keywords) -> tuple[Any, ...]:
        rest, old = args[1 + same :], names.split()
        if not rest or len(rest) > len(old) or not is_old(rest):
            return args
        _warn(f"{old[0]} as argument {same + 1} of {kind.__name__}", "keyword arguments")
        kwargs.update(zip(old, rest, strict=False))
        return args[: 1 + same]

    _wrap(kind, "__init__", translate, [])


def _port(owner: Any, name: str, parameter: str, adapt: Function) -> None:
    """Pass one argument through `adapt`, which returns it as it is unless it is of an earlier release."""
    place = list(inspect.signature(getattr(owner, name)).parameters).index(parameter)

    def translate(args: tuple[Any, ...], kwargs: Keywords) -> tuple[Any, ...]:
        if place < len(args):
            return (*args[:place], adapt(args[place]), *args[place + 1 :])
        if parameter in kwargs:
            kwargs[parameter] = adapt(kwargs[parameter])
        return args

    _wrap(owner, name, translate, [])


# -- what takes more than a new name -----------------------------------------------------------------------


def _creation_of(self: core.ProcessNode, node: str) -> int | None:
    return self.creation if node == self.name else self._remote.linked().get(node)


async def _drained(self: core.ProcessNode, peer: str) -> None:
    await self._remote.drained(core.RemoteName(name="", node=peer))


async def _link_drained(self: core.Links, peer: str) -> None:
    import asyncio

    entry = self._peers.get(peer)
    if entry is not None and entry.link is not None:
        room = asyncio.Event()
        entry.link.signals.when_room(core.current_sender(), None, room.set)
        await room.wait()


def _evict(self: Any, peer: str, reason: str) -> None:
    if self.lowlevel.links is not None:
        self.lowlevel.links.evict(peer, reason)


def _interrupt(node: core.ProcessNode, pid: core.Pid) -> None:
    from quorate.core.servers.server_cell import ServerCell

    if isinstance(cell := node.kernel.find(pid), ServerCell):
        cell.interrupt()


def _stop_process(node: core.ProcessNode, pid: core.Pid, reason: object) -> None:
    if (cell := node.kernel.find(pid)) is not None:
        cell.begin_exit(reason)


def _takes_node(name: str, result: Function) -> None:
    """Keep a function of `quorate.core` that took a node, and takes its kernel today."""
    _keywords(core, name, node="kernel")
    function = getattr(core, name)

    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        if "node" in kwargs:
            return result(function(*args, **kwargs | {"node": kwargs["node"].kernel}))
        if args and isinstance(args[0], core.ProcessNode):
            _warn(f"{name}(node, ...)", "node.kernel")
            return result(function(args[0].kernel, *args[1:], **kwargs))
        return function(*args, **kwargs)

    _set(core, name, wrapper)


def _takes_exports() -> None:
    """Keep the second argument of `Tasks`. The kernel has the exports today."""
    current = core.Tasks.__init__

    def init(
        self: Any, kernel: Any, exports: Any = None, *, owner: core.Pid | None = None, node: str | None = None
    ) -> None:
        if exports is not None:
            _warn("Tasks(kernel, exports)", "node.tasks")
        current(self, kernel, owner=owner, node=node)

    _set(core.Tasks, "__init__", init)


def _takes_reply() -> None:
    """Keep the fourth argument of `Request`: its name, and what could be passed for it.

    A wrapper would cost each message a call, so `Request.__init__` itself asks `_caller` about anything unusual.
    The attribute of that name cannot be kept, because `Request.reply` is a method since 9c7a5bea.
    """
    _set(core.Request, "_old_caller", staticmethod(_caller))
    signature = inspect.signature(core.Request.__init__)
    *current, _ = signature.parameters.values()
    old = inspect.Parameter("deprecated", inspect.Parameter.VAR_KEYWORD)  # as in `_keywords`
    _set(core.Request.__init__, "__signature__", signature.replace(parameters=[*current, old]))


def _caller(caller: Any, reply: Any) -> Any:
    """Return the caller of a request, from the arguments `caller` and `reply`. One that was not given is `...`."""
    if reply is not ...:
        if caller is not ...:
            raise TypeError("Request() got both 'caller' and its old name 'reply'")
        _warn("Request(reply=)", "caller=")
        caller = reply
    if caller is ...:
        raise TypeError("Request() missing 1 required argument: 'caller'")
    if isinstance(request := getattr(caller, "__self__", None), core.Request):
        _warn("request.reply as the caller of another Request", "request.caller")
        return request.caller
    if hasattr(caller, "give") and not hasattr(caller, "reply"):
        _warn("a caller with give() and refuse()", "one with reply() and fail()")
        return SimpleNamespace(reply=caller.give, fail=caller.refuse)
    return caller


def _takes_label(module: Any) -> None:
    """Keep `open_data_dir(cluster=)`: the directory records the first label that it is given, and refuses others."""
    current = module.open_data_dir

    @functools.wraps(current)
    async def open_data_dir(*args: Any, **kwargs: Any) -> Any:
        if "cluster" not in kwargs:
            return await current(*args, **kwargs)
        _warn("open_data_dir(cluster=)", "DataDir.join()")
        label = kwargs.pop("cluster")
        directory = await current(*args, **kwargs)
        try:
            await _record_label(directory, label)
        except BaseException:
            directory.close()
            raise
        return directory

    signature = inspect.signature(current)
    cluster = inspect.Parameter("cluster", inspect.Parameter.KEYWORD_ONLY, default="")
    _set(
        open_data_dir,
        "__signature__",
        signature.replace(parameters=[*signature.parameters.values(), cluster]),
    )
    _set(module, "open_data_dir", open_data_dir)


async def _record_label(directory: consensus.DataDir, label: str) -> None:
    from quorate.consensus.storage import datadir

    disk = directory.disk
    try:
        found = _label(directory)
        if label and found and label != found:
            raise consensus.WrongDataDir(
                f"{disk.describe()} belongs to cluster {found!r}, not {label!r}. Start this node as a member of that "
                "cluster, or give it its own data directory"
            )
        if (label or found) and not disk.exists(datadir.LABEL):
            await datadir.replace_file(disk, datadir.LABEL, (label or found).encode())
    except OSError as error:
        raise datadir.refused(disk, error) from error


def _label(directory: consensus.DataDir) -> str:
    from quorate.consensus.storage import datadir

    if not directory.disk.exists(datadir.LABEL):
        old = directory.identity.format_1
        return "" if old is None else ", ".join(old.voters)
    with contextlib.closing(directory.disk.open(datadir.LABEL)) as file:
        return file.read(0, file.size()).decode(errors="replace")


def _cluster(self: consensus.DataDir) -> str:
    _warn("DataDir.cluster", "cluster_id")
    return _label(self)


def _server_tls(context: ssl.SSLContext | None) -> ServerTLS | None:
    from quorate.core.runtime.ports import ServerTLS

    if context is None:
        return None
    usual = core.LinkConfig()
    return ServerTLS(lambda: context, usual.handshakes_limit, usual.handshake_s, lambda *_: None)


def _contexts(args: tuple[Any, ...], kwargs: Keywords) -> tuple[Any, ...]:
    if "server_ssl" in kwargs or "client_ssl" in kwargs:
        from quorate.core.authentication.tls import checked_tls

        _warn("Links(server_ssl=, client_ssl=)", "tls=")
        server, client = kwargs.pop("server_ssl", None), kwargs.pop("client_ssl", None)
        if server or client:
            kwargs["tls"] = checked_tls((server, client))
    return args


def _plan(plan: Any) -> Any:
    if not isinstance(plan, set | frozenset):
        return plan
    _warn("a set of voters in RaftStoreConfig", "VoterPlan.listed(voters)")
    return consensus.VoterPlan.listed(plan)


class _Surprises(list[str]):
    """The undocumented errors of a run. What a workload adds must reach the history, or its run would pass."""

    def __init__(self, context: Any) -> None:
        super().__init__(op.value for op in context.history.notes("surprise"))
        self._context = context

    def append(self, text: str) -> None:
        _warn("surprises.append()", "context.surprise()")
        self._context.note("errors", "surprise", None, text)
        super().append(text)

    def extend(self, texts: Iterable[str]) -> None:
        for text in texts:
            self.append(text)


# -- users' implementations of the ports as they were ------------------------------------------------------


def _lacks(thing: object, port: type, name: str) -> bool:
    """Whether a method of a port is missing. A subclass of the port inherits an empty one."""
    method = getattr(thing, name, None)
    return method is None or getattr(method, "__func__", None) is vars(port)[name]


def _takes(method: Function, keyword: str) -> bool:
    from quorate.core.runtime.signatures import signature

    parameters = signature(method).parameters.values()
    return any(one.name == keyword or one.kind is one.VAR_KEYWORD for one in parameters)


class _Adapter:
    """Adds what a port has gained, and leaves the rest to the user's object."""

    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)


class _OldDisk(_Adapter):
    async def create(self, path: str) -> Any:
        file = self._inner.open(path, create=True)
        try:
            file.truncate(0)
        except OSError:
            file.close()
            raise
        return file

    def deleted(self) -> bool:
        return False

    def free_bytes(self) -> None:
        return None


def _disk(disk: Any) -> Any:
    if disk is None or not _lacks(disk, core.Disk, "create"):
        return disk
    _warn("a Disk without create(), deleted() and free_bytes()", "one that has them")
    return _OldDisk(disk)


class _OldNetwork(_Adapter):
    async def create_server(
        self, factory: Function, host: str, port: int, *, tls: ServerTLS | None = None
    ) -> Any:
        return await self._inner.create_server(factory, host, port, ssl_context=tls and tls.context())


def _network(network: Any) -> Any:
    listen = getattr(network, "create_server", None)
    if listen is None or _takes(listen, "tls") or not _takes(listen, "ssl_context"):
        return network
    _warn("a Network with create_server(ssl_context=)", "create_server(tls=)")
    return _OldNetwork(network)


class _OldSession(_Adapter):
    def lasts_s(self, session: int) -> float:
        """Errs on the short side: no time is left for cleaning up."""
        return float(self._inner.valid_for_s()) if session == self._inner.id else 0.0


class _OldStore(_Adapter):
    """What `Registry` and `Singletons` need of a store. Only they take one from a user."""

    @property
    def session(self) -> Any:
        session = self._inner.session
        return _OldSession(session) if _lacks(session, consensus.Session, "lasts_s") else session

    async def txn(self, *args: Any, urgent: bool = False, **kwargs: Any) -> Any:
        return await self._inner.txn(*args, **kwargs)

    async def range(self, prefix: bytes, *, timeout_s: float | None = None) -> consensus.KeyRange:
        """The revision may be too low. Then a watcher sees some changes twice, but misses none."""
        before = self._inner.status().revision
        items = await self._inner.range(prefix, timeout_s=timeout_s)
        return consensus.KeyRange(items, max([before, *(item.mod_revision for item in items)]))

    async def page(self, prefix: bytes, after: bytes, limit: int, *, timeout_s: float | None = None) -> Any:
        items = await self._inner.range(prefix, timeout_s=timeout_s)
        return [item for item in items if item.key > after][:limit]


def _store(store: Any) -> Any:
    if not (
        _lacks(store, consensus.Store, "page")
        or _lacks(store.session, consensus.Session, "lasts_s")
        or not _takes(store.txn, "urgent")
    ):
        return store
    _warn("a Store without page(), txn(urgent=) or session.lasts_s()", "one that has them")
    return _OldStore(store)


class _OldTransport(_Adapter):
    """A transport between fixed voters. It cannot say who is linked, so all count as linked, and `send` may fail."""

    def __init__(self, inner: Any, peers: Collection[str]) -> None:
        super().__init__(inner)
        self._peers = peers

    def linked(self) -> Collection[str]:
        return self._peers

    def supports(self, peer: str, feature: str) -> bool:
        return False

    def elsewhere(self) -> Mapping[str, bytes]:
        return {}

    def keep_linked(self, nodes: Collection[str]) -> None:
        return

    def joined(self, cluster_id: bytes) -> None:
        return


def _transport(args: tuple[Any, ...], kwargs: Keywords) -> tuple[Any, ...]:
    if {"name", "config", "transport"} <= kwargs.keys() and _lacks(
        kwargs["transport"], consensus.Transport, "linked"
    ):
        _warn("a Transport with nothing but send()", "one with all methods of the port")
        peers = sorted(kwargs["config"].plan.founders - {kwargs["name"]})
        kwargs["transport"] = _OldTransport(kwargs["transport"], peers)
    return args
