"""Runs against a cluster that already runs elsewhere. The user's shell commands inject the faults: see docs/harness.md."""
