"""What runs a `Durable`: its runtime, the ways into its methods, kept replies, shared commits, and the conversion of a checkpoint."""
