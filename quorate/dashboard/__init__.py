"""The operator's view of a cluster: one JSON document per view, shown by a web page and by `quorate top`.

peers.py ──> cluster.py ──> overview.py ──> web.py, updates.py ──> static/     `quorate ui`, `quorate.asgi.dashboard`
(asks nodes) (who is well)  (the document)  terminal.py                        `quorate top`

`jobs.py`, `entities.py` and `pools.py` build the parts of the document with these names, and `alarms.py` decides which figures are red.
The nodes' side is `quorate/operations/reports.py`. Nothing is asked while nobody looks.
"""
