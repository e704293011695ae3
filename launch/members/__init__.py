"""The members of a cluster, and the commands that change them."""
