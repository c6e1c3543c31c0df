"""Stored state: `Durable` objects, reminders, outboxes, and the stores that keep them. The registry reaches it through one port."""
