"""Nodes beside Sentry, OpenTelemetry and eager tasks. The patches of those cannot be undone, so they run in child processes."""
