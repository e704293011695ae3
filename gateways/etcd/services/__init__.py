"""etcd's services other than KV, such as Watch, Lease and Auth, and the state that they share."""
