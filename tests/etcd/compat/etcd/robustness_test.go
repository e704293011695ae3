// Package compat sends the traffic of etcd's tests/robustness to three members while they are
// killed and paused, and checks the history with etcd's model. -bin-dir must contain `etcd`.
package compat

import (
	"context"
	"flag"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
	"golang.org/x/sync/errgroup"

	_ "go.etcd.io/etcd/tests/v3/common" // keeps what its tests need in go.mod
	"go.etcd.io/etcd/tests/v3/framework"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
)

var reportDir = flag.String("report-dir", "/tmp", "where to save the history of a failed test")

func TestMain(m *testing.M) {
	// Requests outlast a fault, so that few fail and a paused leader has some to answer afterwards.
	traffic.RequestTimeout = 30 * time.Second
	framework.E2eTestRunner.TestMain(m)
}

func TestEtcdPut(t *testing.T)            { underFaults(t, traffic.EtcdPut) }
func TestEtcdPutDeleteLease(t *testing.T) { underFaults(t, traffic.EtcdPutDeleteLease) }
func TestKubernetes(t *testing.T)         { underFaults(t, traffic.Kubernetes) }

func TestKubernetesCreateDelete(t *testing.T) { underFaults(t, traffic.KubernetesCreateDelete) }

func underFaults(t *testing.T, load traffic.Traffic) {
	framework.E2eTestRunner.BeforeTest(t)
	// awaitWrites ensures enough traffic by counting it, which does not depend on the machine.
	rate := traffic.KeyValueMedium
	rate.MinimalQPS = 0
	profile := traffic.Profile{KeyValue: &rate, Watch: &traffic.WatchDefault}
	// Without compactions, because withoutLostWrites needs a watch that misses no revision.
	t.Run("KillAll", func(t *testing.T) { run(t, load, profile, killAll) })
	profile.Compaction = &traffic.CompactionDefault
	t.Run("Kill", func(t *testing.T) { run(t, load, profile, killLeader, killFollower) })
	t.Run("Pause", func(t *testing.T) { run(t, load, profile, pauseLeader, pauseFollower) })
}

func run(t *testing.T, load traffic.Traffic, profile traffic.Profile, faults ...fault) {
	log := zaptest.NewLogger(t)
	cluster, err := e2e.NewEtcdProcessCluster(t.Context(), t,
		e2e.WithClusterSize(3), e2e.WithWatchProcessNotifyInterval(100*time.Millisecond))
	require.NoError(t, err)
	defer cluster.Close()

	history := record(t, log, cluster, load, profile, faults)
	saved, err := report.NewTestReport(log, filepath.Join(*reportDir, t.Name()), nil,
		&report.TrafficDetail{ExpectUniqueRevision: load.ExpectUniqueRevision()})
	require.NoError(t, err)
	saved.SetClientReports(history)
	defer func() { require.NoError(t, saved.Finalize(t.Failed(), false)) }()

	require.NoError(t, client.CheckEndOfTestHashKV(t.Context(), cluster))
	check(t, log, history, load.ExpectUniqueRevision())
}

// record runs the traffic until all faults are over, and returns what the clients saw.
func record(
	t *testing.T, log *zap.Logger, cluster *e2e.EtcdProcessCluster, load traffic.Traffic,
	profile traffic.Profile, faults []fault,
) []report.ClientReport {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	ids, began := identity.NewIDProvider(), time.Now()
	clients, watchers := client.NewSet(ids, began), client.NewSet(ids, began)
	defer clients.Close()
	defer watchers.Close()
	background, ctx := errgroup.WithContext(ctx)
	defer func() {
		cancel()
		if err := background.Wait(); t.Failed() {
			t.Log("the faults and watchers ended with:", err)
		}
	}()

	injected, lastRevision := make(chan report.FailpointInjection, 1), make(chan int64, 1)
	defer close(lastRevision)
	background.Go(func() error {
		if err := awaitWrites(ctx, cluster.Procs); err != nil {
			return err
		}
		start := time.Since(began)
		for _, inject := range faults {
			if err := inject(ctx, cluster.Procs); err != nil {
				return err
			}
			if err := awaitWrites(ctx, cluster.Procs); err != nil {
				return err
			}
		}
		injected <- report.FailpointInjection{Name: t.Name(), Start: start, End: time.Since(began)}
		return nil
	})
	background.Go(func() error {
		return client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{
			Lg: log, Endpoints: cluster.EndpointsGRPC(), MaxRevisionChan: lastRevision, ClientSet: watchers,
		})
	})

	operations := traffic.SimulateTraffic(ctx, t, log, cluster, profile, load, injected, clients)
	lastRevision <- report.OperationsMaxRevision(operations)
	require.NoError(t, background.Wait())
	return slices.Concat(operations, watchers.Reports())
}
