"""The outbox: messages that are saved with their sender's state, and have their effect once. `protocol.py` says how."""
