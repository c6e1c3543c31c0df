"""One object's story: its messages, saves, calls, starts and stops, while somebody watches it."""
