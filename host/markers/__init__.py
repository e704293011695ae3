"""Small files in which a node records a fact for its next start."""
