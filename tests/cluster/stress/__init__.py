"""Stress tests that run real clusters under faults, hostile input and overload."""
