"""A fuzzer for everything that a node reads from the network: `make fuzz`. See `rounds.py` for what it checks."""
