"""What the arguments of a `Node` are and mean, and what a node settles before it joins its cluster."""
