"""Verification: simulated worlds with faults, and the laws that must hold in them."""
