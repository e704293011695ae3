"""Cluster administration."""
