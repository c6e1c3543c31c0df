"""Foreign controls: workloads that run other systems under this harness, with known verdicts. See docs/controls.md."""
