"""`FaultyNetwork`: faults on the real connections of nodes that run in the process of a test."""
