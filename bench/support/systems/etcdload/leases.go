package main

import (
	"context"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const leaseSeconds = 3600

// keepAlive returns one function per client. Each renews a lease and waits for the response.
//
// Each client keeps one stream open, because KeepAliveOnce would open one per renewal.
func keepAlive(connections []*clientv3.Client) []func() error {
	leases := make([]clientv3.LeaseID, len(connections))
	for number, connection := range connections {
		granted, err := connection.Grant(context.Background(), leaseSeconds)
		if err != nil {
			fail(err.Error())
		}
		leases[number] = granted.ID
	}
	renewals := make([]func() error, *clients)
	for number := range renewals {
		index := number % len(connections)
		service := etcdserverpb.NewLeaseClient(connections[index].ActiveConnection())
		stream, err := service.LeaseKeepAlive(context.Background())
		if err != nil {
			fail(err.Error())
		}
		request := &etcdserverpb.LeaseKeepAliveRequest{ID: int64(leases[index])}
		renewals[number] = func() error {
			if err := stream.Send(request); err != nil {
				return err
			}
			_, err := stream.Recv()
			return err
		}
	}
	return renewals
}
