"""The networks between real nodes, and their faults. `backend.py` has the interface."""
