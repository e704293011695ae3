"""etcd's services for locks and elections, in which the server waits for its clients."""
