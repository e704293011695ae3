// Package conformance runs Kubernetes' storage tests against a new server of the etcd API.
//
// The tests run one at a time, because they predict revisions, compact, and set feature gates.
// Each starts by deleting all keys. Those named *WithoutSnapshots need a server of their own.
// Without -cached, start the server with --watch-progress-notify-interval=1s.
package conformance

import (
	"context"
	"flag"
	"log"
	"testing"

	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/util/feature"
	"k8s.io/component-base/featuregate"
	gates "k8s.io/component-base/featuregate/testing"
)

var (
	endpoint = flag.String("endpoint", "", "the HOST:PORT of a server whose keys may be deleted")
	cached   = flag.Bool("cached", false, "go through the watch cache")
	streamed = flag.Bool("streamed", false, "list with RangeStream")
)

const replacesTransformer = "replaces the transformer, which a cache calls in the background"

// directOnly has the tests that do not apply to the watch cache on any server, and the reasons.
var directOnly = map[string]string{
	"TestGetListWithErrorAggregation":       replacesTransformer,
	"TestGetListWithoutErrorAggregation":    replacesTransformer,
	"TestGuaranteedUpdate":                  replacesTransformer,
	"TestGuaranteedUpdateChecksStoredData":  replacesTransformer,
	"TestListResourceVersionMatch":          replacesTransformer,
	"TestTransformationFailure":             replacesTransformer,
	"TestWatchError":                        replacesTransformer,
	"TestWatchErrorIsBlockingFurtherEvents": replacesTransformer,
	"TestWatchWithUnsafeDelete":             replacesTransformer,
	"TestListInconsistentContinuation":      "a cache ignores the limit at resourceVersion 0",
	"TestProgressNotify":                    "a cache does not forward progress notifications",
}

func TestMain(m *testing.M) {
	flag.Parse()
	if *endpoint == "" {
		log.Fatal("-endpoint is missing; `make compat` starts the servers and passes it")
	}
	m.Run()
}

// setUp returns an empty store that runs with the given features disabled.
func setUp(t *testing.T, disabled ...featuregate.Feature) (context.Context, *fixture) {
	if reason, found := directOnly[t.Name()]; found && *cached {
		t.Skip(reason)
	}
	gates.SetFeatureGateDuringTest(t, feature.DefaultFeatureGate, features.EtcdRangeStream, *streamed)
	for _, name := range disabled {
		gates.SetFeatureGateDuringTest(t, feature.DefaultFeatureGate, name, false)
	}
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	return ctx, newFixture(ctx, t)
}

func run(t *testing.T, test func(context.Context, *testing.T, storage.Interface)) {
	ctx, f := setUp(t)
	test(ctx, t, f)
}
