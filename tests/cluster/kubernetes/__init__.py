"""Tests of the Helm chart, and a command that runs its guide on a real Kubernetes cluster."""
