"""Readers of what older releases have stored. Each layer calls the reader of its own data, so this package imports nothing itself."""
