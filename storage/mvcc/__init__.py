"""Keys and their history, as rows and as changes in memory. Nothing here knows LMDB."""
