"""Child processes, and the guards that end them with their owner's lease."""
