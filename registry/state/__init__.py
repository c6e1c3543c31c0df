"""Optional: the saved state of a `Durable`, from its model and its transactions to the stores that keep it."""
