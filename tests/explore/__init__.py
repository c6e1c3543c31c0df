"""Every order of events, on the library's pure machines. See README.md."""
