"""Mutation tests: deliberate bugs, each of which the test suite must catch."""
