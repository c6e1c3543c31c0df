"""Where durable singletons and entities keep their state, and how an owner writes it."""
