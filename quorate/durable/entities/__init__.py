"""Lists, counts, shows and deletes the entities of a class, whether they run or are only stored."""
