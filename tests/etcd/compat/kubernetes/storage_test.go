package conformance

import (
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	upstream "k8s.io/apiserver/pkg/storage/testing"
)

// This test must come first, because it watches from revision 1.
func TestWatchSemantics(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunWatchSemantics(ctx, t, synchronousStore{f})
}

// This test must be the first without snapshots, because it expects to write revision 2.
func TestListWithoutSnapshots(t *testing.T) {
	ctx, f := setUp(t, features.ListFromCacheSnapshot)
	upstream.RunTestList(ctx, t, f, f.compact, *cached, f.lists)
}

func TestProgressNotify(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunOptionalTestProgressNotify(ctx, t, f, f.advanceRevision)
}

func TestCompactRevision(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestCompactRevision(ctx, t, f, f.advanceRevision, f.compact)
}

func TestConsistentList(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestConsistentList(ctx, t, f, f.advanceRevision, *cached, true, listsFromSnapshots())
}

func TestConsistentListWithoutSnapshots(t *testing.T) {
	ctx, f := setUp(t, features.ListFromCacheSnapshot)
	upstream.RunTestConsistentList(ctx, t, f, f.advanceRevision, *cached, true, listsFromSnapshots())
}

func TestCreate(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestCreate(ctx, t, f, f.checkStored)
}

func TestDeleteExpectedTransformOrDecodeError(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestDeleteExpectedTransformOrDecodeError(ctx, t, f, f.setUnreadable)
}

func TestDeleteExpectedTransformOrDecodeErrorInCodec(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestDeleteExpectedTransformOrDecodeError(ctx, t, f, f.codec.broken.Store)
}

func TestDeleteWithConflictAndMissingExpectedTransformOrDecodeError(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestDeleteWithConflictAndMissingExpectedTransformOrDecodeError(ctx, t, f, f.setUnreadable)
}

func TestDeleteWithSuggestionAndMissingExpectedTransformOrDecodeError(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestDeleteWithSuggestionAndMissingExpectedTransformOrDecodeError(ctx, t, f)
}

func TestGetListNonRecursive(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestGetListNonRecursive(ctx, t, f.advanceRevision, f)
}

func TestGetListNonRecursiveWithoutSnapshots(t *testing.T) {
	ctx, f := setUp(t, features.ListFromCacheSnapshot)
	upstream.RunTestGetListNonRecursive(ctx, t, f.advanceRevision, f)
}

func TestGetListWithErrorAggregation(t *testing.T) {
	ctx, f := setUp(t)
	f.Interface = etcd3.NewStoreWithUnsafeCorruptObjectDeletion(f.Interface, pods)
	upstream.RunTestGetListWithErrorAggregation(ctx, t, f, corruptObjectError(ctx))
}

func TestGetListWithoutErrorAggregation(t *testing.T) {
	ctx, f := setUp(t, features.AllowUnsafeMalformedObjectDeletion)
	upstream.RunTestGetListWithoutErrorAggregation(ctx, t, f, corruptObjectError(ctx))
}

func TestGuaranteedUpdate(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestGuaranteedUpdate(ctx, t, f, f.checkStored)
}

func TestGuaranteedUpdateChecksStoredData(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestGuaranteedUpdateChecksStoredData(ctx, t, f)
}

func TestList(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestList(ctx, t, f, f.compact, *cached, f.lists)
}

func TestListContinuation(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestListContinuation(ctx, t, f, f.checkObjectsRead)
}

func TestListContinuationWithFilter(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestListContinuationWithFilter(ctx, t, f, f.checkObjectsRead)
}

func TestListInconsistentContinuation(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestListInconsistentContinuation(ctx, t, f, f.compact)
}

func TestListPaginationRareObject(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestListPaginationRareObject(ctx, t, f, f.checkObjectsRead)
}

func TestListResourceVersionMatch(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestListResourceVersionMatch(ctx, t, f)
}

func TestStats(t *testing.T) {
	ctx, f := setUp(t)
	if !*cached { // A cache enables it with its own keys.
		require.NoError(t, f.EnableResourceSizeEstimation(f.keys))
	}
	upstream.RunTestStats(ctx, t, f, f.codec, f.transformer, true)
}

func TestStatsWithoutSizes(t *testing.T) {
	ctx, f := setUp(t, features.SizeBasedListCostEstimate)
	upstream.RunTestStats(ctx, t, f, f.codec, f.transformer, false)
}

func TestTransformationFailure(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestTransformationFailure(ctx, t, f)
}

func TestWatchDispatchBookmarkEvents(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestWatchDispatchBookmarkEvents(ctx, t, f, *cached)
}

func TestWatchError(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestWatchError(ctx, t, f)
}

func TestWatchFromZero(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestWatchFromZero(ctx, t, f, f.discardEvents)
}

func TestWatchWithUnsafeDelete(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunTestWatchWithUnsafeDelete(ctx, t, f, corruptObjectError(ctx))
}

func TestWatchErrorIsBlockingFurtherEvents(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunWatchErrorIsBlockingFurtherEvents(ctx, t, f)
}

func TestWatchListMatchSingle(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunWatchListMatchSingle(ctx, t, synchronousStore{f})
}

func TestWatchSemanticInitialEventsExtended(t *testing.T) {
	ctx, f := setUp(t)
	upstream.RunWatchSemanticInitialEventsExtended(ctx, t, synchronousStore{f})
}

func TestClusterScopedWatch(t *testing.T) {
	ctx, f := setUp(t)
	f.podKey = storage.NoNamespaceKeyFunc
	f.open(ctx, t)
	upstream.RunTestClusterScopedWatch(ctx, t, f)
}

func TestWatchBookmarksWithCorrectResourceVersion(t *testing.T) {
	if !*cached {
		t.Skip("only a cache sends periodic bookmarks")
	}
	run(t, upstream.RunTestOptionalWatchBookmarksWithCorrectResourceVersion)
}

// The remaining tests need only a store.

func TestSendInitialEventsBackwardCompatibility(t *testing.T) {
	run(t, upstream.RunSendInitialEventsBackwardCompatibility)
}

func TestConditionalDelete(t *testing.T) { run(t, upstream.RunTestConditionalDelete) }

func TestCreateWithKeyExist(t *testing.T) { run(t, upstream.RunTestCreateWithKeyExist) }

func TestCreateWithTTL(t *testing.T) { run(t, upstream.RunTestCreateWithTTL) }

func TestDelayedWatchDelivery(t *testing.T) { run(t, upstream.RunTestDelayedWatchDelivery) }

func TestDeleteTriggerWatch(t *testing.T) { run(t, upstream.RunTestDeleteTriggerWatch) }

func TestDeleteWithConflict(t *testing.T) { run(t, upstream.RunTestDeleteWithConflict) }

func TestDeleteWithSuggestion(t *testing.T) { run(t, upstream.RunTestDeleteWithSuggestion) }

func TestDeleteWithSuggestionAndConflict(t *testing.T) {
	run(t, upstream.RunTestDeleteWithSuggestionAndConflict)
}

func TestDeleteWithSuggestionOfDeletedObject(t *testing.T) {
	run(t, upstream.RunTestDeleteWithSuggestionOfDeletedObject)
}

func TestGet(t *testing.T) { run(t, upstream.RunTestGet) }

func TestGetListRecursivePrefix(t *testing.T) { run(t, upstream.RunTestGetListRecursivePrefix) }

func TestGuaranteedUpdateWithConflict(t *testing.T) {
	run(t, upstream.RunTestGuaranteedUpdateWithConflict)
}

func TestGuaranteedUpdateWithSuggestionAndConflict(t *testing.T) {
	run(t, upstream.RunTestGuaranteedUpdateWithSuggestionAndConflict)
}

func TestGuaranteedUpdateWithTTL(t *testing.T) { run(t, upstream.RunTestGuaranteedUpdateWithTTL) }

func TestKeySchema(t *testing.T) { run(t, upstream.RunTestKeySchema) }

func TestListPaging(t *testing.T) { run(t, upstream.RunTestListPaging) }

func TestNamespaceScopedList(t *testing.T) { run(t, upstream.RunTestNamespaceScopedList) }

func TestNamespaceScopedWatch(t *testing.T) { run(t, upstream.RunTestNamespaceScopedWatch) }

func TestPreconditionalDeleteWithOnlySuggestionPass(t *testing.T) {
	run(t, upstream.RunTestPreconditionalDeleteWithOnlySuggestionPass)
}

func TestPreconditionalDeleteWithSuggestion(t *testing.T) {
	run(t, upstream.RunTestPreconditionalDeleteWithSuggestion)
}

func TestUnconditionalDelete(t *testing.T) { run(t, upstream.RunTestUnconditionalDelete) }

func TestValidateDeletionWithOnlySuggestionValid(t *testing.T) {
	run(t, upstream.RunTestValidateDeletionWithOnlySuggestionValid)
}

func TestValidateDeletionWithSuggestion(t *testing.T) {
	run(t, upstream.RunTestValidateDeletionWithSuggestion)
}

func TestWatch(t *testing.T) { run(t, upstream.RunTestWatch) }

func TestWatchContextCancel(t *testing.T) { run(t, upstream.RunTestWatchContextCancel) }

func TestWatchDeleteEventObjectHaveLatestRV(t *testing.T) {
	run(t, upstream.RunTestWatchDeleteEventObjectHaveLatestRV)
}

func TestWatchFromNonZero(t *testing.T) { run(t, upstream.RunTestWatchFromNonZero) }

func TestWatchInitializationSignal(t *testing.T) {
	run(t, upstream.RunTestWatchInitializationSignal)
}

func TestWatcherTimeout(t *testing.T) { run(t, upstream.RunTestWatcherTimeout) }
