"""Operations on the store as a whole: its history, its spaces and its members.

Operations on keys and leases are in the folder above.
"""
