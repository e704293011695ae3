"""A simulated world of whole nodes and their clerks."""
