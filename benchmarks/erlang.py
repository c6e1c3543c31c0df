"""Erlang/OTP's own registry, `global`, on three nodes of this machine. Needs `erl`."""

import asyncio
import json
import os
import shutil
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

PROGRAM = r"""
Peers = ['b@127.0.0.1', 'c@127.0.0.1'],
Wait = fun W(P) -> case net_adm:ping(P) of pong -> ok; pang -> timer:sleep(50), W(P) end end,
lists:foreach(Wait, Peers), global:sync(),
Idle = fun() -> receive stop -> ok end end,
Rate = fun(F) ->
  T0 = erlang:monotonic_time(microsecond), N = F(),
  N * 1000000 / max(1, erlang:monotonic_time(microsecond) - T0) end,
One = fun(Tag, N) ->
  lists:foreach(fun(I) -> yes = global:register_name({Tag, I}, spawn(Idle)) end, lists:seq(1, N)), N end,
Many = fun(Tag, Clients, N) ->
  Self = self(),
  Pids = [spawn(fun() -> One({Tag, C}, N), Self ! {done, self()} end) || C <- lists:seq(1, Clients)],
  [receive {done, P} -> ok end || P <- Pids], Clients * N end,
Peek = fun(N) -> lists:foreach(fun(_) -> global:whereis_name({warm, 1}) end, lists:seq(1, N)), N end,
One(warm, 50),
Register1 = [Rate(fun() -> One({one, R}, 300) end) || R <- lists:seq(1, ROUNDS)],
Register64 = [Rate(fun() -> Many({many, R}, 64, 10) end) || R <- lists:seq(1, ROUNDS)],
Peeks = [Rate(fun() -> Peek(500000) end) || _ <- lists:seq(1, ROUNDS)],
Show = fun(L) -> "[" ++ string:join([float_to_list(X, [{decimals, 1}]) || X <- L], ",") ++ "]" end,
io:format("{\"register_1\":~s,\"register_64\":~s,\"peek\":~s}~n", [Show(Register1), Show(Register64), Show(Peeks)]),
[rpc:cast(P, init, stop, []) || P <- Peers], init:stop().
"""

SERVERS = r"""
-module(cell).
-export([main/3, init/1, handle_call/3]).
init(_) -> {ok, 0}.
handle_call(add, _, Count) -> {reply, Count + 1, Count + 1}.
wait(Node) -> case net_adm:ping(Node) of pong -> ok; pang -> timer:sleep(50), wait(Node) end.
start(Node, Name) ->
  {ok, Pid} = erpc:call(Node, gen_server, start, [{global, Name}, cell, [], []]), gen_server:call({global, Name}, add), Pid.
calls(_, 0) -> ok;
calls(To, N) -> gen_server:call(To, add), calls(To, N - 1).
us(To, N) -> element(1, timer:tc(fun() -> calls(To, N) end)) / N.
show(Key, Values) -> io_lib:format("\"~s\":~w", [Key, Values]).
cost(Key, Node, Rounds, N) ->
  Pid = start(Node, Key), Pairs = [{us({global, Key}, N), us(Pid, N)} || _ <- lists:seq(1, Rounds)],
  [show(Key, [A || {A, _} <- Pairs]), show(Key ++ "_ratio", [A / B || {A, B} <- Pairs])].
main(Rounds, Calls, Count) ->
  Peers = ['b@127.0.0.1', 'c@127.0.0.1'], lists:foreach(fun wait/1, Peers), global:sync(),
  Costs = cost("local", node(), Rounds, Calls) ++ cost("remote", hd(Peers), Rounds, Calls),
  {Us, _} = timer:tc(fun() -> [start(lists:nth(1 + I rem 3, [node() | Peers]), I) || I <- lists:seq(1, Count)] end),
  io:format("{~s}~n", [lists:join(",", [show("start", [Us / 1.0e6]) | Costs])]), halt().
"""


GROUPS = r"""
-module(room).
-export([main/3, listen/2, start/1]).
wait(Node) -> case net_adm:ping(Node) of pong -> ok; pang -> timer:sleep(50), wait(Node) end.
idle() -> receive stop -> ok end.
seconds(F) -> element(1, timer:tc(F)) / 1.0e6.
until(F) -> case F() of true -> ok; false -> erlang:yield(), until(F) end.
has(Node, Group) -> until(fun() -> erpc:call(Node, pg, get_members, [Group]) =/= [] end).
show(Key, Values) -> io_lib:format("\"~s\":~w", [Key, Values]).
start(Count) ->
  Counter = spawn(fun() -> tally(Count, Count) end),
  [pg:join(news, spawn(room, listen, [Counter, 0])) || _ <- lists:seq(1, Count)].
listen(Counter, N) -> receive {last, To} -> Counter ! To, listen(Counter, 0); _ -> listen(Counter, N + 1) end.
tally(Count, Left) -> receive To when Left =:= 1 -> To ! heard, tally(Count, Count); _ -> tally(Count, Left - 1) end.
publish(N) ->
  [[P ! M || P <- pg:get_members(news)] || M <- lists:seq(2, N) ++ [{last, self()}]],
  [receive heard -> ok end || _ <- "abc"].
join(Peers, Tag, N) ->
  Pids = [{I, spawn(fun idle/0)} || I <- lists:seq(1, N)],
  seconds(fun() -> [pg:join({Tag, I}, P) || {I, P} <- Pids], [has(Node, {Tag, N}) || Node <- Peers] end).
main(Rounds, Subscribers, Messages) ->
  Peers = ['b@127.0.0.1', 'c@127.0.0.1'], lists:foreach(fun wait/1, Peers), Each = lists:seq(1, Rounds),
  [erpc:call(Node, pg, start, [pg]) || Node <- [node() | Peers]], join(Peers, warm, 10),
  Seen = [1000 * join(Peers, {seen, R}, 1) || R <- lists:seq(1, 21)],
  Joins = [20000 / join(Peers, R, 20000) || R <- Each],
  Peeks = [500000 / seconds(fun() -> [pg:get_members({warm, 1}) || _ <- lists:seq(1, 500000)] end) || _ <- Each],
  [erpc:call(Node, room, start, [Subscribers]) || Node <- [node() | Peers]],
  until(fun() -> length(pg:get_members(news)) =:= 3 * Subscribers end),
  One = [1000 * seconds(fun() -> publish(1) end) || _ <- Each],
  Many = [3 * Subscribers * Messages / seconds(fun() -> publish(Messages) end) || _ <- Each],
  Shown = [show(register_1, Joins), show(peek, Peeks), show(seen, Seen), show(publish_1, One), show(publish, Many)],
  io:format("{~s}~n", [lists:join(",", Shown)]), halt().
"""


def installed() -> bool:
    return shutil.which("erl") is not None


async def global_figures(rounds: int) -> dict[str, list[float]]:
    """Return `register_1`, `register_64` (64 concurrent processes) and `peek`, each per second, for each round."""
    return await _figures(PROGRAM.replace("ROUNDS", str(rounds)))


async def server_figures(rounds: int, calls: int, count: int) -> dict[str, list[float]]:
    """Return the figures of `singletons.py` for servers with global names. The `count` servers start one after another."""
    return await module_figures("cell", SERVERS, f"cell:main({rounds}, {calls}, {count}).")


async def pg_figures(rounds: int, subscribers: int, messages: int) -> dict[str, list[float]]:
    """Return the figures of `registry.py` for `pg`, with so many subscribers on each node. A name is a group of one."""
    return await module_figures("room", GROUPS, f"room:main({rounds}, {subscribers}, {messages}).")


async def module_figures(module: str, source: str, program: str, peers: str = "bc") -> dict[str, list[float]]:
    """Compile a module, and run a program that uses it. See `_figures`."""
    with TemporaryDirectory() as folder:
        (Path(folder) / f"{module}.erl").write_text(source)
        await asyncio.to_thread(subprocess.run, ["erlc", f"{module}.erl"], cwd=folder, check=True)
        return await _figures(program, peers, ERL_FLAGS=f"-pa {folder}")


async def _figures(program: str, peers: str = "bc", **variables: str) -> dict[str, list[float]]:
    """Run a program on node `a`, and return the JSON that it prints. Each letter of `peers` names another node."""
    environment = {
        **os.environ,
        **variables,
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "ERL_EPMD_RELAXED_COMMAND_CHECK": "1",
    }
    running: list[asyncio.subprocess.Process] = []
    epmd = await asyncio.create_subprocess_exec(
        "epmd", "-relaxed_command_check", env=environment, stderr=asyncio.subprocess.DEVNULL
    )
    running.append(epmd)
    try:
        running += [await _erl(name, "ok.", environment) for name in peers]
        measuring = await _erl("a", program, environment)
        running.append(measuring)
        output, _ = await asyncio.wait_for(measuring.communicate(), 120)
        line = next(line for line in output.decode().splitlines() if line.startswith("{"))
        figures: dict[str, list[float]] = json.loads(line)
        return figures
    finally:
        for process in reversed(running):
            if process.returncode is None:
                process.terminate()
            await process.wait()


async def _erl(name: str, program: str, environment: dict[str, str]) -> asyncio.subprocess.Process:
    return await asyncio.create_subprocess_exec(
        "erl", "-noinput", "-name", f"{name}@127.0.0.1", "-setcookie", "benchmark",
        "-kernel", "inet_dist_use_interface", "{127,0,0,1}", "-eval", program,
        env=environment, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.DEVNULL,
    )  # fmt: skip
