"""The systems that Quorate is compared with."""
