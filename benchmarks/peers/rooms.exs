# A node of Horde or Swarm with its default settings, for benchmarks/rooms.py.
# Each line on the standard input is a command, and the answer is a list of nodes in JSON.

defmodule Room do
  use GenServer

  def start_link(options), do: GenServer.start_link(__MODULE__, 0, options)
  def start, do: GenServer.start(__MODULE__, 0)
  def init(visits), do: {:ok, visits}

  def handle_call(:visit, _from, visits), do: {:reply, node(), visits + 1}
  def handle_call({:swarm, :begin_handoff}, _from, visits), do: {:reply, {:resume, visits}, visits}
  def handle_cast({:swarm, :end_handoff, visits}, _visits), do: {:noreply, visits}
  def handle_cast({:swarm, :resolve_conflict, _theirs}, visits), do: {:noreply, visits}
  def handle_info({:swarm, :die}, visits), do: {:stop, :shutdown, visits}
end

defmodule Peer.Horde do
  def join do
    {:ok, _} = Application.ensure_all_started(:horde)
    {:ok, _} = Horde.Registry.start_link(name: Names, keys: :unique, members: :auto)
    {:ok, _} = Horde.DynamicSupervisor.start_link(name: Rooms, strategy: :one_for_one, members: :auto)
  end

  def name(number), do: {:via, Horde.Registry, {Names, number}}
  def start(number), do: Horde.DynamicSupervisor.start_child(Rooms, {Room, name: name(number)})
end

defmodule Peer.Swarm do
  def join do
    {:ok, _} = Application.ensure_all_started(:swarm)
    # The tracker answers only after it has joined the cluster.
    :undefined = Swarm.Tracker.whereis(:nobody)
  end

  def name(number), do: {:via, :swarm, number}
  def start(number), do: Swarm.register_name(number, Room, :start, [])
end

defmodule Commands do
  @retry_ms 10

  def run(peer, ["join" | others]) do
    for other <- others, do: true = Node.connect(String.to_atom(other))
    peer.join()
    Node.list()
  end

  def run(peer, ["start", count, clients]) do
    for_each(count, clients, fn number ->
      {:ok, pid} = peer.start(number)
      visit(pid)
    end)
  end

  def run(peer, ["call", count, clients]), do: for_each(count, clients, &visit(peer.name(&1)))

  defp visit(room) do
    GenServer.call(room, :visit)
  catch
    :exit, _ ->
      Process.sleep(@retry_ms)
      visit(room)
  end

  defp for_each(count, clients, operation) do
    taken = :atomics.new(1, [])
    last = String.to_integer(count)
    numbers = Stream.repeatedly(fn -> :atomics.add_get(taken, 1, 1) end) |> Stream.take_while(&(&1 <= last))

    1..String.to_integer(clients)
    |> Enum.map(fn _ -> Task.async(fn -> Enum.map(numbers, operation) end) end)
    |> Enum.flat_map(&Task.await(&1, :infinity))
    |> Enum.uniq()
  end
end

# Mix does this for an application. Without it, the libraries would run slower in a script than they do for their users.
for protocol <- [Enumerable, Collectable, String.Chars, Inspect] do
  {:ok, code} = Protocol.consolidate(protocol, Protocol.extract_impls(protocol, :code.get_path()))
  {:module, _} = :code.load_binary(protocol, ~c"consolidated", code)
end

Logger.configure(level: :error)
Logger.configure_backend(:console, device: :standard_error)
peer = Module.concat([Peer | System.argv()])

for line <- IO.stream(:stdio, :line) do
  peer |> Commands.run(String.split(line)) |> Enum.map(&to_string/1) |> inspect() |> IO.puts()
end
