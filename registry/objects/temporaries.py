"""How many references the argument of a property's setter has if the program keeps no other. That differs between Pythons."""

import sys


class _Probe:
    @property
    def count(self) -> object:
        return self.references

    @count.setter
    def count(self, new: object) -> None:
        self.references = sys.getrefcount(new)


_probe = _Probe()
_probe.count = object()
OF_A_TEMPORARY = _probe.references
