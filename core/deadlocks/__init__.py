"""Finds servers that wait for each other through separate chains of calls, and ends their wait."""
