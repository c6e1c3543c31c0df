"""What the operating system can do to a real node: its processes, its disk and its clock."""
