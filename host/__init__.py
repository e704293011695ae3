"""What a node keeps on its host besides the data: marker files, members.json and logs."""
