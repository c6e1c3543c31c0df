"""What each way into a method of a `Durable` does at each ending, also with a kill at each commit."""
