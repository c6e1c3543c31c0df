%% Erlang's side of the benchmarks. Each line on the standard input is "WORKLOAD here|there NUMBER", and the answer is the figure.
%% The server runs on this node or on node b. NUMBER is the seconds of a round, unless the workload says otherwise.
-module(bench).
-behaviour(gen_server).
-export([main/1, init/1, handle_call/3, handle_cast/2, handle_info/2]).

-define(MIB, 1048576).

init(_) -> {ok, 0}.
handle_call({echo, Payload}, _, Count) -> {reply, Payload, Count};
handle_call(count, _, Count) -> {reply, Count, 0}.
handle_cast({take, _}, Count) -> {noreply, Count + 1}.
handle_info(_, Count) -> {noreply, Count + 1}.

main(Peers) ->
  lists:foreach(fun connect/1, Peers),
  global:sync(),
  serve(#{}).

connect(Node) -> case net_adm:ping(Node) of pong -> ok; pang -> timer:sleep(20), connect(Node) end.

serve(Servers) ->
  case io:fread("", "~a ~a ~f") of
    {ok, [Workload, Where, Number]} ->
      Server = case Servers of #{Where := Known} -> Known; _ -> start(Where) end,
      io:format("~w~n", [figure(Workload, Server, rand:bytes(64), Number)]),
      serve(Servers#{Where => Server});
    _ -> halt()
  end.

start(Where) ->
  Node = case Where of here -> node(); there -> 'b@127.0.0.1' end,
  {ok, Pid} = erpc:call(Node, gen_server, start, [{global, server}, bench, [], []]),
  Pid.

figure(call_us, Server, Small, Seconds) ->
  1.0e6 * percentile(latencies(fun() -> echo(Server, Small) end, Seconds, false), 0.5);
figure(named_call_us, _, Small, Seconds) -> figure(call_us, {global, server}, Small, Seconds);
figure(calls, Server, Small, Seconds) ->
  1000 * rate(fun() -> times(1000, fun() -> echo(Server, Small) end) end, 1, Seconds);
figure(concurrent_calls, Server, Small, Seconds) -> rate(fun() -> echo(Server, Small) end, 200, Seconds);
figure(casts, Server, Small, Seconds) ->
  one_way(Server, fun() -> gen_server:cast(Server, {take, Small}) end, 20000, Seconds);
figure(sends, Server, Small, Seconds) -> one_way(Server, fun() -> Server ! Small end, 20000, Seconds);
figure(megabytes, Server, _, Seconds) ->
  Payload = rand:bytes(?MIB),
  one_way(Server, fun() -> Server ! Payload end, 64, Seconds) * ?MIB / 1.0e6;
figure(call_beside_transfers_ms, Server, Small, Seconds) ->
  {ok, Sink} = erpc:call(node(Server), gen_server, start, [bench, [], []]),
  Large = binary:copy(rand:bytes(?MIB), 64),
  Sender = spawn_result(fun() -> one_way(Sink, fun() -> Sink ! Large end, 1, Seconds) end),
  Found = latencies(fun() -> echo(Server, Small) end, Seconds, true),
  result(Sender),
  1.0e3 * percentile(Found, 0.99);
figure(registrations, _, _, Seconds) -> rate(fun register_server/0, 1, Seconds);
figure(peeks, _, _, Seconds) ->
  1000 * rate(fun() -> times(1000, fun() -> true = is_pid(global:whereis_name(server)) end) end, 1, Seconds);
figure(idle_bytes, _, _, Count) ->  % NUMBER counts the servers
  Before = erlang:memory(processes),
  times(round(Count), fun() -> {ok, _} = gen_server:start(bench, [], []) end),
  (erlang:memory(processes) - Before) / Count.

echo(Server, Payload) -> gen_server:call(Server, {echo, Payload}, infinity).
register_server() -> {ok, _} = gen_server:start({global, make_ref()}, bench, [], []).

%% Messages per second. After each window of messages, the server confirms their number.
one_way(Server, Send, Window, Seconds) ->
  Window * rate(fun() -> times(Window, Send), Window = gen_server:call(Server, count, infinity) end, 1, Seconds).

rate(Operation, Clients, Seconds) ->
  Began = clock(),
  Pids = [spawn_result(fun() -> repeat(Operation, Began + Seconds, 1) end) || _ <- lists:seq(1, Clients)],
  Done = lists:sum([result(Pid) || Pid <- Pids]),
  Done / (clock() - Began).

repeat(Operation, Deadline, Done) ->
  Operation(),
  case clock() < Deadline of true -> repeat(Operation, Deadline, Done + 1); false -> Done end.

latencies(Operation, Seconds, Paced) -> latencies(Operation, clock() + Seconds, Paced, []).
latencies(Operation, Deadline, Paced, Earlier) ->
  Began = clock(), Operation(), Ended = clock(),
  All = [Ended - Began | Earlier],
  if Ended >= Deadline -> All; true -> rest(Paced), latencies(Operation, Deadline, Paced, All) end.

%% timer:sleep(1) takes 2 ms, so wait for the next full millisecond.
rest(true) ->
  erlang:send_after(erlang:monotonic_time(millisecond) + 1, self(), tick, [{abs, true}]),
  receive tick -> ok end;
rest(false) -> ok.

times(0, _) -> ok;
times(Count, Operation) -> Operation(), times(Count - 1, Operation).
percentile(Values, Share) -> lists:nth(1 + trunc(Share * length(Values)), lists:sort(Values)).
clock() -> erlang:monotonic_time(nanosecond) / 1.0e9.
spawn_result(Work) -> Self = self(), spawn_link(fun() -> Self ! {self(), Work()} end).
result(Pid) -> receive {Pid, Result} -> Result end.
