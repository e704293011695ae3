package compat

import (
	"slices"
	"testing"
	"time"
	_ "unsafe" // for go:linkname

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
)

// check runs the validations that need no write-ahead log. The others replay that log: reads of
// past revisions, and the watch guarantees Reliable, Resumable, PrevKV and IsCreate.
func check(t *testing.T, log *zap.Logger, history []report.ClientReport, uniqueRevisions bool) {
	config := validate.Config{ExpectRevisionUnique: uniqueRevisions}
	result := validate.ValidateAndReturnVisualize(log, config, withoutLostWrites(history), nil, 5*time.Minute)
	require.NoError(t, result.Error())
	require.Equal(t, validate.Success, result.Linearization.Status)

	events := 0
	for _, seen := range history {
		require.NoError(t, validateFilter(log, seen))
		require.NoError(t, validateOrdered(log, seen))
		require.NoError(t, validateUnique(log, uniqueRevisions, seen))
		require.NoError(t, validateAtomic(log, seen))
		require.NoError(t, validateBookmarkable(log, seen))
		events += seen.WatchEventCount()
	}
	require.Greater(t, events, revisionsPerPhase, "the watches saw too little to prove anything")
}

// withoutLostWrites removes the failed transactions of which no watch saw an event, because each
// doubles the model's search. etcd looks them up in its log instead. This cannot hide a violation:
// a failed write is allowed to have no effect, and if it had one, the rest is not linearizable.
func withoutLostWrites(history []report.ClientReport) []report.ClientReport {
	acknowledged := map[int64]bool{} // needed only for deletes, because every value is unique
	for _, client := range history {
		for _, call := range client.KeyValue {
			if response := call.Output.(model.MaybeEtcdResponse); response.Txn != nil {
				for _, result := range response.Txn.Results {
					acknowledged[response.Revision] = acknowledged[response.Revision] || result.Deleted > 0
				}
			}
		}
	}
	watched, effects := map[int64]bool{}, map[model.Event]bool{}
	for _, client := range history {
		for _, watch := range client.Watch {
			for _, response := range watch.Responses {
				for _, event := range response.Events {
					watched[event.Revision] = true
					effects[event.Event] = effects[event.Event] || !acknowledged[event.Revision]
				}
			}
		}
	}
	if int64(len(watched)) < report.OperationsMaxRevision(history)-1 {
		return history // a compaction overtook all watches
	}

	hadEffect := func(op model.EtcdOperation) bool {
		return effects[model.Event{Type: op.Type, Key: op.Put.Key + op.Delete.Key, Value: op.Put.Value}]
	}
	isLost := func(call porcupine.Operation) bool {
		txn, failure := call.Input.(model.EtcdRequest).Txn, call.Output.(model.MaybeEtcdResponse).Error
		return txn != nil && failure != "" && !slices.ContainsFunc(txn.AllOperations(), hadEffect)
	}
	history = slices.Clone(history)
	for i, client := range history {
		history[i].KeyValue = slices.DeleteFunc(slices.Clone(client.KeyValue), isLost)
	}
	return history
}

// Without a log, etcd skips all checks of watches, and it does not export those that need none.

//go:linkname validateFilter go.etcd.io/etcd/tests/v3/robustness/validate.validateFilter
func validateFilter(*zap.Logger, report.ClientReport) error

//go:linkname validateOrdered go.etcd.io/etcd/tests/v3/robustness/validate.validateOrdered
func validateOrdered(*zap.Logger, report.ClientReport) error

//go:linkname validateUnique go.etcd.io/etcd/tests/v3/robustness/validate.validateUnique
func validateUnique(*zap.Logger, bool, report.ClientReport) error

//go:linkname validateAtomic go.etcd.io/etcd/tests/v3/robustness/validate.validateAtomic
func validateAtomic(*zap.Logger, report.ClientReport) error

//go:linkname validateBookmarkable go.etcd.io/etcd/tests/v3/robustness/validate.validateBookmarkable
func validateBookmarkable(*zap.Logger, report.ClientReport) error
