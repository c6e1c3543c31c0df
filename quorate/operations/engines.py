"""The names of the engines that keep the store in a database, as nodes report them. These have no voters and no terms."""

IN_DATABASE = ("postgresql", "sqlite")
