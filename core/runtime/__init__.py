"""The ports to the clock, the network, the disk and randomness, and what builds on them: timers, slices and loggers."""
