"""`quorate jepsen sim` and `quorate jepsen report`: run campaigns, print them, and write their reports."""
