"""The command `quorate jepsen run`."""
