"""What runs a `Durable`. The class that users subclass is in `objects/durable.py`.

`runtime.py` owns one object's journal, mail, kept replies and reminders, and `entry.py` is the way into its methods.
"""
