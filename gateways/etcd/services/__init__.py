"""The other etcd services, one per module, and the state that they share."""
