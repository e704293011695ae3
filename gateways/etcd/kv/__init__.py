"""etcd's KV service: what its requests mean, and how its transactions are executed."""
