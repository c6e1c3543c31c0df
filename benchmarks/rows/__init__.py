"""The rows of the table, one module for each group. A workload stands next to the row that runs it."""
