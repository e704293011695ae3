package conformance

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apiserver/pkg/apis/example"
	"k8s.io/apiserver/pkg/apis/example/install"
	examplev1 "k8s.io/apiserver/pkg/apis/example/v1"
	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/cacher"
	"k8s.io/apiserver/pkg/storage/etcd3"
	etcdfeature "k8s.io/apiserver/pkg/storage/feature"
	upstream "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/storage/value"
	"k8s.io/apiserver/pkg/util/feature"
	"k8s.io/utils/clock"
)

const (
	resourcePrefix = "/pods/"
	valuePrefix    = "test!"
	timeout        = 2 * time.Minute
	pollInterval   = 20 * time.Millisecond
)

var (
	pods      = schema.GroupResource{Resource: "pods"}
	versioner = storage.APIObjectVersioner{}
)

func emptyPod() runtime.Object  { return new(example.Pod) }
func emptyList() runtime.Object { return new(example.PodList) }

// A fixture is the API server's store of pods, with the hooks that the upstream tests ask for.
type fixture struct {
	storage.Interface
	client      *kubernetes.Client
	lists       *upstream.KubernetesRecorder
	keyPrefix   string
	podKey      func(prefix string, pod runtime.Object) (string, error)
	codec       *breakableCodec
	prefixer    *upstream.PrefixTransformer
	transformer *replaceableTransformer
}

// newFixture deletes all of the server's keys, and opens a store on it.
func newFixture(ctx context.Context, t *testing.T) *fixture {
	client, err := kubernetes.New(clientv3.Config{Endpoints: []string{*endpoint}})
	require.NoError(t, err)
	t.Cleanup(func() { client.Close() })
	_, err = client.KV.Delete(ctx, "", clientv3.WithPrefix())
	require.NoError(t, err)

	scheme := runtime.NewScheme()
	install.Install(scheme)
	codec := serializer.NewCodecFactory(scheme).LegacyCodec(examplev1.SchemeGroupVersion)
	f := &fixture{
		client:      client,
		lists:       upstream.NewKubernetesRecorder(client.Kubernetes),
		podKey:      storage.NamespaceKeyFunc,
		codec:       &breakableCodec{Codec: codec},
		prefixer:    upstream.NewPrefixTransformer([]byte(valuePrefix), false),
		transformer: &replaceableTransformer{},
	}
	if *cached {
		f.keyPrefix = "/registry" // The upstream tests expect it with a cache, and none without.
	}
	f.transformer.replace(f.prefixer)
	client.Kubernetes = f.lists
	client.KV = upstream.NewKVRecorder(client.KV, f.lists)
	f.open(ctx, t)
	return f
}

// open replaces the store with a new one, as a restart of the API server would.
func (f *fixture) open(ctx context.Context, t *testing.T) {
	compactor := etcd3.NewCompactor(f.client.Client, 0, clock.RealClock{}, nil)
	t.Cleanup(compactor.Stop)
	store, err := etcd3.New(
		f.client, compactor, f.codec, emptyPod, emptyList, f.keyPrefix, resourcePrefix, pods,
		f.transformer, etcd3.NewDefaultLeaseManagerConfig(),
		etcd3.NewDefaultDecoder(f.codec, versioner), versioner,
	)
	require.NoError(t, err)
	t.Cleanup(store.Close)
	require.Eventually(t, func() bool {
		return etcdfeature.DefaultFeatureSupportChecker.Supports(storage.RequestWatchProgress)
	}, timeout, pollInterval, "the server's version must enable progress requests")
	f.Interface = store
	if *cached {
		f.addWatchCache(ctx, t)
	}
}

func (f *fixture) addWatchCache(ctx context.Context, t *testing.T) {
	store, keyOf := f.Interface, f.podKey
	podKey := func(pod runtime.Object) (string, error) { return keyOf(resourcePrefix, pod) }
	cache, err := cacher.NewCacherFromConfig(cacher.Config{
		Codec:               f.codec,
		EventsHistoryWindow: cacher.DefaultEventFreshDuration,
		GetAttrsFunc:        podAttributes,
		GroupResource:       pods,
		KeyFunc:             podKey,
		NewFunc:             emptyPod,
		NewListFunc:         emptyList,
		ResourcePrefix:      resourcePrefix,
		Storage:             store,
		Versioner:           versioner,
	})
	require.NoError(t, err)
	t.Cleanup(cache.Stop)
	require.NoError(t, cache.Wait(ctx))
	delegator := cacher.NewCacheDelegator(cache, store)
	t.Cleanup(delegator.Stop)
	f.Interface = delegator
}

func podAttributes(object runtime.Object) (labels.Set, fields.Set, error) {
	podLabels, podFields, err := storage.DefaultNamespaceScopedAttr(object)
	if err == nil {
		podFields["spec.nodeName"] = object.(*example.Pod).Spec.NodeName
	}
	return podLabels, podFields, err
}

func listsFromSnapshots() bool {
	return feature.DefaultFeatureGate.Enabled(features.ListFromCacheSnapshot)
}

func (f *fixture) UpdateTransformer(modify upstream.TransformerModifier) (undo func()) {
	f.transformer.replace(modify(f.prefixer))
	return func() { f.transformer.replace(f.prefixer) }
}

func (f *fixture) UpdatePrefixTransformer(modify upstream.PrefixTransformerModifier) (undo func()) {
	return f.UpdateTransformer(func(value.Transformer) value.Transformer {
		return modify(upstream.NewPrefixTransformer([]byte(valuePrefix), false))
	})
}

func (f *fixture) setUnreadable(isUnreadable bool) {
	if isUnreadable {
		f.transformer.replace(unreadable{f.prefixer})
	} else {
		f.transformer.replace(f.prefixer)
	}
}

func (f *fixture) advanceRevision(ctx context.Context, t *testing.T) int64 {
	response, err := f.client.KV.Put(ctx, "unrelated", "")
	require.NoError(t, err)
	return response.Header.Revision
}

// compact compacts as another API server would, and waits until the store has noticed.
func (f *fixture) compact(ctx context.Context, t *testing.T, resourceVersion string) {
	revision, err := strconv.ParseInt(resourceVersion, 10, 64)
	require.NoError(t, err)
	_, _, compacted, err := etcd3.Compact(ctx, f.client.Client, 0, revision)
	require.NoError(t, err)
	require.Equal(t, revision, compacted)
	if listsFromSnapshots() { // Otherwise, the store does not track compactions.
		hasNoticed := func() bool { return f.CompactRevision() == revision }
		require.Eventually(t, hasNoticed, timeout, pollInterval)
	}
}

// discardEvents also reopens the store, because a watch cache keeps its events in a compaction.
func (f *fixture) discardEvents(ctx context.Context, t *testing.T, resourceVersion string) {
	f.compact(ctx, t, resourceVersion)
	f.open(ctx, t)
}

func (f *fixture) keys(ctx context.Context) (keys []string, err error) {
	prefix := f.keyPrefix + resourcePrefix
	response, err := f.client.KV.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return nil, err
	}
	for _, item := range response.Kvs {
		keys = append(keys, string(item.Key))
	}
	return keys, nil
}

func (f *fixture) checkStored(ctx context.Context, t *testing.T, key string) {
	response, err := f.client.KV.Get(ctx, f.keyPrefix+key)
	require.NoError(t, err)
	require.Len(t, response.Kvs, 1)
	var pod example.Pod
	require.NoError(t, runtime.DecodeInto(f.codec, response.Kvs[0].Value[len(valuePrefix):], &pod))
	require.Empty(t, pod.ResourceVersion)
}

func (f *fixture) checkObjectsRead(t *testing.T, _, expected uint64) {
	if !*cached { // A cache reads objects when they are written.
		require.Equal(t, expected, f.prefixer.GetReadsAndReset())
	}
}

// A synchronousStore returns from Create only when the watch cache, if any, has the object.
type synchronousStore struct{ storage.Interface }

func (s synchronousStore) Create(
	ctx context.Context, key string, object, created runtime.Object, ttl uint64,
) error {
	if err := s.Interface.Create(ctx, key, object, created, ttl); err != nil {
		return err
	}
	notOlder := storage.GetOptions{ResourceVersion: created.(*example.Pod).ResourceVersion}
	return s.Get(ctx, key, notOlder, emptyPod())
}
