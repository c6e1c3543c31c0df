"""What a node does for the command line and the operator's page."""
