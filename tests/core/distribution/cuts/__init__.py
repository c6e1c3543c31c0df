"""Erlang/OTP as the oracle for what processes observe when the connection between their nodes is cut."""
