"""What a node reports about itself: its health, and the figures that show how close it is to trouble."""
