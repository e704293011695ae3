"""Data series and plots for docs/benchmarks."""
