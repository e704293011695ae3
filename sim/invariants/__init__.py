"""The laws: what must hold in every simulated world, and in every history of client calls."""
