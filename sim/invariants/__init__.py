"""Invariant checkers for simulations, and for the client histories of real clusters."""
