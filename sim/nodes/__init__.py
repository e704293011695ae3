"""Simulates whole nodes and their clerks."""
