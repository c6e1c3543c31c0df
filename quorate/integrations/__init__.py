"""Thin adapters to other libraries. Each module needs its library, and `import quorate` imports none of them."""
