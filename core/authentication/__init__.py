"""Authentication of peers and command-line clients: the cookie, the handshake and TLS."""
