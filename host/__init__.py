"""The files that a node keeps on its host besides the data: markers, members.json and logs.

Read `members_file.py` first. The modules are largely independent of each other.
"""
