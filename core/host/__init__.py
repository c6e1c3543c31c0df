"""The application's process and its machine: what the library changes and watches there, and the real side of the ports."""
