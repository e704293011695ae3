"""`kvorum torture`: runs workloads and faults on a temporary cluster, and checks the history."""
