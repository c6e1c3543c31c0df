"""Erlang/OTP in the link benchmark: `method.py` again, between two nodes with the default settings."""

from benchmarks.erlang import module_figures

from .method import BATCH, IN_FLIGHT, MIB, SMALL_BYTES, WARM_UP, Plan

SOURCE = rf"""
-module(links).
-define(SMALL, {SMALL_BYTES}).
-define(MIB, {MIB}).
-define(BATCH, {BATCH}).
-define(IN_FLIGHT, {IN_FLIGHT}).
-define(WARM_UP, {WARM_UP}).
"""
SOURCE += r"""
-export([main/4, sink/1, init/1, handle_call/3]).

init(_) -> {ok, none}.
handle_call(Payload, _, State) -> {reply, Payload, State}.
sink(Count) -> receive {count, From} -> From ! {count, Count}, sink(0); _ -> sink(Count + 1) end.

clock() -> erlang:monotonic_time(nanosecond) / 1.0e9.
percentile(Values, Share) -> lists:nth(ceil(Share * length(Values)), lists:sort(Values)).
start(Work) -> Self = self(), spawn_link(fun() -> Self ! {self(), Work()} end).
result(Pid) -> receive {Pid, Result} -> Result end.

%% timer:sleep(1) takes 2 ms, so wait for the next full millisecond.
pause(paced) ->
  erlang:send_after(erlang:monotonic_time(millisecond) + 1, self(), tick, [{abs, true}]), receive tick -> ok end;
pause(unpaced) -> ok.
latencies(Echo, Payload, Deadline, Pace, Earlier) ->
  Began = clock(), gen_server:call(Echo, Payload, infinity), Ended = clock(), All = [Ended - Began | Earlier],
  if Ended >= Deadline -> All; true -> pause(Pace), latencies(Echo, Payload, Deadline, Pace, All) end.
caller(Echo, Payload, Seconds, Pace) -> start(fun() -> latencies(Echo, Payload, clock() + Seconds, Pace, []) end).

send(_, _, 0) -> ok;
send(Sink, Payload, N) -> Sink ! Payload, send(Sink, Payload, N - 1).
stream(Sink, Payload, More) ->
  send(Sink, Payload, if byte_size(Payload) > ?SMALL -> 1; true -> ?BATCH end),
  case More() of
    true -> stream(Sink, Payload, More);
    false -> Sink ! {count, self()}, receive {count, Count} -> Count end
  end.
rate(Sink, Payload, Seconds) ->
  Began = clock(), Count = stream(Sink, Payload, fun() -> clock() < Began + Seconds end), Count / (clock() - Began).

figure("call", #{echo := Echo, small := Small}, Seconds) ->
  1.0e6 * percentile(result(caller(Echo, Small, Seconds, unpaced)), 0.5);
figure("one-way", #{sink := Sink, small := Small}, Seconds) -> rate(Sink, Small, Seconds);
figure("in-flight", #{echo := Echo, small := Small}, Seconds) ->
  Began = clock(), Callers = [caller(Echo, Small, Seconds, unpaced) || _ <- lists:seq(1, ?IN_FLIGHT)],
  Count = lists:sum([length(result(Caller)) || Caller <- Callers]), Count / (clock() - Began);
figure("bulk", #{sink := Sink, mebibyte := Payload}, Seconds) -> rate(Sink, Payload, Seconds) * ?MIB / 1.0e6;
figure("ping", #{echo := Echo, sink := Sink, small := Small, large := Large}, Seconds) ->
  Caller = caller(Echo, Small, Seconds, paced),
  stream(Sink, Large, fun() -> is_process_alive(Caller) end),
  1.0e3 * percentile(result(Caller), 0.99).

rounds(Name, Setup, Rounds, Seconds) ->
  figure(Name, Setup, ?WARM_UP * Seconds),
  io_lib:format("\"~s\":~w", [Name, [figure(Name, Setup, Seconds) || _ <- lists:seq(1, Rounds)]]).
wait(Node) -> case net_adm:ping(Node) of pong -> ok; pang -> timer:sleep(50), wait(Node) end.
main(Names, Rounds, Seconds, LargeMib) ->
  Node = 'b@127.0.0.1', wait(Node), Mebibyte = rand:bytes(?MIB),
  {ok, Echo} = erpc:call(Node, gen_server, start, [links, [], []]),
  Setup = #{echo => Echo, sink => spawn(Node, links, sink, [0]),
            small => rand:bytes(?SMALL), mebibyte => Mebibyte, large => binary:copy(Mebibyte, LargeMib)},
  io:format("{~s}~n", [lists:join(",", [rounds(Name, Setup, Rounds, Seconds) || Name <- Names])]), halt().
"""


async def measure(plan: Plan) -> dict[str, list[float]]:
    names = ", ".join(f'"{name}"' for name in plan.figures)
    program = f"links:main([{names}], {plan.rounds}, {plan.round_s:f}, {plan.large_mib})."
    return await module_figures("links", SOURCE, program, peers="b")
