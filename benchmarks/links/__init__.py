"""The speed of a link between two OS processes on loopback, compared with other systems in the same run.

    python -m benchmarks links                                                  # the whole table
    python -m benchmarks.links table --system quorate --row call --profile DIR  # one figure, with profiles
    python -m benchmarks.links gigabyte                                         # calls while 1 GiB passes

`method.py` defines the figures. `ours.py`, `raw.py` and `xoscar.py` adapt one system each, and `erlang.py` repeats the
method in Erlang.
"""
