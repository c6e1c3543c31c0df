"""`quorate jepsen sim`: runs campaigns, and prints them."""
