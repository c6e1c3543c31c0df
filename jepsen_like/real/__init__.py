"""Runs on real processes, sockets and disks."""
