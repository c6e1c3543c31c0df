"""Groups of processes, and topics. They need no majority: each node decides about its own processes."""
