"""What users subclass: `Singleton` and `Durable`, with their jobs, reminders and versions."""
