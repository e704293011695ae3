"""Adapters that start and load each benchmarked system."""
