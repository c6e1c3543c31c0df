"""The store in PostgreSQL or SQLite: the database is the log, and each node applies it to its own state machine."""
