"""The file descriptors whose closing proves the death of this process, such as that of a file lock.

Whoever has that proof takes the node's singletons over immediately. So a process that acts for the node inherits them.
"""

LIFELINES: set[int] = set()
