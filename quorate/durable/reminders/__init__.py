"""What is due: reminders, and the hints by which an owner starts an object that has something to do."""
