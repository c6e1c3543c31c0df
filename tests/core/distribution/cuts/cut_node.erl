%% An Erlang node for play.py. It prints its port, then answers each line of its input with one line:
%%
%%   peer NODE PORT           the other node, and the port that leads to it
%%   start NAME               start a process
%%   meet NAME OTHER SERVER   tell it the processes of the other node that it acts on
%%   do NAME ACTION [WORD]    a step of scenarios.py; returns when the process has taken it, or waits in a call
%%   mark WORD                put the word into each mailbox
%%   ping                     a round trip to the other node: pong or noconnection
%%   await_nodedown
%%   exits                    the processes that have exited, with their reasons
%%   report NAME              its mailbox; for a server, the calls that it has not replied to
%%
%% The module also replaces epmd (-epmd_module), so no daemon is started. The node halts when its input ends.
-module(cut_node).
-export([main/0]).
-export([start_link/0, register_node/3, listen_port_please/2, address_please/3, names/1]).

start_link() -> ignore.
register_node(_Name, Port, _Driver) -> persistent_term:put(port, Port), {ok, 4}.
listen_port_please(_Name, _Host) -> {ok, 0}.
address_please(_Name, _Host, _Family) -> {ok, {127, 0, 0, 1}, persistent_term:get(peer_port), 6}.
names(_Host) -> {error, address}.

main() ->
    ok = net_kernel:monitor_nodes(true, [{node_type, all}]),
    register(echo, spawn(fun Echo() -> receive {'$gen_call', From, _} -> gen_server:reply(From, pong) end, Echo() end)),
    put(processes, []),
    io:format("~b~n", [persistent_term:get(port)]),
    serve().

serve() ->
    case io:get_line("") of
        eof -> halt();
        Line ->
            Answer = command([list_to_atom(Word) || Word <- string:lexemes(Line, " \n")]),
            settle(),
            io:format("~s~n", [Answer]),
            serve()
    end.

settle() ->
    erlang:yield(),
    Idle = fun({_, Pid}) -> lists:member(process_info(Pid, status), [undefined, {status, waiting}]) end,
    lists:all(Idle, get(processes)) orelse settle().

command([peer, Node, Port]) ->
    put(peer, Node),
    persistent_term:put(peer_port, list_to_integer(atom_to_list(Port)));
command([start, Name]) ->
    {Pid, _} = spawn_monitor(fun act/0),
    register(Name, Pid),
    put(processes, [{Name, Pid} | get(processes)]),
    ok;
command([meet, Name, Other, Server]) ->
    Find = fun(Key, Remote) -> {Key, {erpc:call(get(peer), erlang, whereis, [Remote]), {Remote, get(peer)}}} end,
    tell(Name, {meet, [Find(other, Other), Find(server, Server)]});
command([do, Name, call_briefly, Word]) ->
    tell(Name, {call_briefly, Word}),
    ask(Name, idle);
command([do, Name, Action, Word]) -> tell(Name, {Action, Word});
command([do, Name, Action]) -> tell(Name, Action);
command([mark, Word]) -> lists:foreach(fun({_, Pid}) -> Pid ! Word end, get(processes));
command([ping]) ->
    try gen_server:call({echo, get(peer)}, ping, infinity) catch exit:{{nodedown, _}, _} -> noconnection end;
command([await_nodedown]) -> receive {nodedown, _, _} -> ok end;
command([exits]) ->
    {messages, Messages} = process_info(self(), messages),
    lists:join(";", [io_lib:format("~s ~w", [Name, Reason])
                     || {'DOWN', _, _, Pid, Reason} <- Messages, {Name, Known} <- get(processes), Known == Pid]);
command([report, Name]) -> ask(Name, report).

tell(Name, Step) ->
    {_, Pid} = lists:keyfind(Name, 1, get(processes)),
    Pid ! {do, Step},
    ok.

ask(Name, Question) ->
    tell(Name, {Question, self()}),
    receive {answer, Answer} -> Answer end.

act() ->
    receive {do, Step} -> step(Step) end,
    act().

step({meet, Known}) -> [put(Key, Value) || {Key, Value} <- Known];
step(trap) -> process_flag(trap_exit, true);
step(nodes) -> net_kernel:monitor_nodes(true);
step(link) -> link(pid(other));
step(unlink) -> unlink(pid(other));
step(monitor) -> put(monitor, monitor(process, pid(other)));
step(demonitor) -> demonitor(get(monitor));
step(flush) -> demonitor(get(monitor), [flush]);
step({send, Word}) -> pid(other) ! Word;
step({send_by_name, Word}) -> name(other) ! Word;
step({exit, Reason}) -> exit(pid(other), Reason);
step({die, Reason}) -> exit(Reason);
step({call, Word}) -> call(pid(server), Word, infinity);
step({call_by_name, Word}) -> call(name(server), Word, infinity);
step({call_briefly, Word}) -> call(pid(server), Word, 10);
step(reply) -> receive {'$gen_call', From, Word} -> gen_server:reply(From, Word) after 0 -> ok end;
step({idle, Asker}) -> Asker ! {answer, ok};
step({report, Asker}) ->
    {messages, Messages} = process_info(self(), messages),
    Shown = case get(other) of
        undefined -> [atom_to_list(Word) || {'$gen_call', _, Word} <- Messages];
        _ -> lists:map(fun show/1, Messages)
    end,
    Asker ! {answer, lists:join(";", Shown)}.

pid(Key) -> element(1, get(Key)).
name(Key) -> element(2, get(Key)).

call(Server, Word, Timeout) ->
    self() ! try {call, Word, gen_server:call(Server, Word, Timeout)}
             catch exit:{{nodedown, _}, _} -> {call, Word, nodedown};
                   exit:{timeout, _} -> {call, Word, timeout}
             end.

show({'DOWN', _, process, _, Reason}) -> io_lib:format("down ~w", [Reason]);
show({'EXIT', _, Reason}) -> io_lib:format("exit ~w", [Reason]);
show({call, Word, Outcome}) -> io_lib:format("call ~s: ~s", [Word, Outcome]);
show({Event, _}) when Event == nodeup; Event == nodedown -> atom_to_list(Event);
show(Word) when is_atom(Word) -> atom_to_list(Word);
show(Other) -> io_lib:format("~0p", [Other]).
