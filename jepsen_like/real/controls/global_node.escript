#!/usr/bin/env escript
%%! +S 1 +sbwt none -start_epmd false -epmd_module global_node -kernel net_setuptime 1

%% A node of the control `erlang-global`. Arguments: LISTEN_HOST CLIENT_PORT OWN_NAME OTHER_NAME...
%%
%% Each connection of a client is one process, which ends with it. It answers these lines with yes or no:
%%
%%     register NAME   register this process
%%     owns NAME       whether this process has the name
%%     sync all        whether all nodes are connected, and have exchanged their names
%%
%% The module also replaces epmd. The port of a node is part of its name, as in n1-4370@127.0.0.1.

-module(global_node).
-mode(compile).
-export([main/1, start_link/0, register_node/3, listen_port_please/2, port_please/2, address_please/3]).

main([Host, Port | Names]) ->
    [Self | Peers] = [list_to_atom(Name) || Name <- Names],
    {ok, Ip} = inet:parse_address(Host),
    Cookie = filename:join(os:getenv("HOME"), ".erlang.cookie"),
    ok = file:write_file(Cookie, os:getenv("QUORATE_COOKIE")),
    ok = file:change_mode(Cookie, 8#600),
    ok = application:set_env(kernel, inet_dist_use_interface, Ip),
    {ok, _} = net_kernel:start(Self, #{name_domain => longnames, net_ticktime => 2}),
    [spawn_link(fun() -> reconnect(Peer) end) || Peer <- Peers],
    Options = [{ip, Ip}, {packet, line}, {active, false}, {reuseaddr, true}, {backlog, 128}],
    {ok, Listener} = gen_tcp:listen(list_to_integer(Port), Options),
    spawn(fun() -> accept(Listener, Peers) end),
    timer:sleep(infinity).

reconnect(Peer) ->
    net_kernel:connect_node(Peer),
    timer:sleep(500),
    reconnect(Peer).

accept(Listener, Peers) ->
    {ok, Socket} = gen_tcp:accept(Listener),
    spawn(fun() -> accept(Listener, Peers) end),
    serve(Socket, Peers).

serve(Socket, Peers) ->
    case gen_tcp:recv(Socket, 0) of
        {ok, Line} ->
            Yes = answer(string:lexemes(Line, " \n"), Peers),
            gen_tcp:send(Socket, case Yes of true -> "yes\n"; false -> "no\n" end),
            serve(Socket, Peers);
        {error, _} ->
            ok
    end.

answer(["register", Name], _) -> global:register_name(Name, self()) =:= yes;
answer(["owns", Name], _) -> global:whereis_name(Name) =:= self();
answer(["sync", "all"], Peers) -> Peers -- nodes() =:= [] andalso global:sync() =:= ok.

%% In place of epmd.

start_link() -> ignore.
register_node(_Name, _Port, _Family) -> {ok, -1}.
listen_port_please(Name, _Host) -> {ok, port_of(Name)}.
port_please(Name, _Ip) -> {port, port_of(Name), 6}.
address_please(_Name, Host, Family) -> inet:getaddr(Host, Family).

port_of(Name) when is_atom(Name) -> port_of(atom_to_list(Name));
port_of(Name) -> list_to_integer(lists:last(string:split(Name, "-"))).
