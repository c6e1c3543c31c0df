"""What operators and machines do to a database, against each of its users, on real nodes and servers."""
