"""What a node leaves on its host besides the data: marker files, members.json and logs.

Read `members_file.py` first. The modules are largely independent of each other.
"""
