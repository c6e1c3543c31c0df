"""The version of the library, which is also in `pyproject.toml`."""

VERSION = "0.7.0"
