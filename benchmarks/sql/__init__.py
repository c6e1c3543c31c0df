"""The store in a database, beside an advisory lock and a lease row: `python -m benchmarks sql`."""
