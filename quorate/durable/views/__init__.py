"""Read-only views of the states in PostgreSQL, for `quorate states views`. No node uses them."""
