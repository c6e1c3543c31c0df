"""Foreign controls: workloads that run other systems under this harness, with known verdicts.

See tests/jepsen_like/real/controls/README.md.
"""
