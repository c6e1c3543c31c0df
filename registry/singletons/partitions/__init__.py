"""When a partition of entities is released, and who gets it next. `partition_machine.py` decides, and builds the transactions.

Its shells wait and write: `releases.py` for an idle owner, `exodus.py` for a node that stops, `appointments.py` for a caller, and
`alarms.py` for work that is due.
"""
