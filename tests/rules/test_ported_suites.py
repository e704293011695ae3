"""Checks that every ported test from the MIT labs, TinyKV and etcd exists under the same name."""

import re

from tests import ROOT

MIT_LAB_2 = "TestMemPutManyClientsReliable TestUnreliableNet"
"""The lab's other tests cover versioned puts and locks built on them."""

MIT_LAB_3 = """
TestInitialElection3A TestReElection3A TestManyElections3A
TestBasicAgree3B TestRPCBytes3B TestFollowerFailure3B TestLeaderFailure3B TestFailAgree3B
TestFailNoAgree3B TestConcurrentStarts3B TestRejoin3B TestBackup3B TestCount3B
TestPersist13C TestPersist23C TestPersist33C TestFigure83C TestUnreliableAgree3C
TestFigure8Unreliable3C TestReliableChurn3C TestUnreliableChurn3C
TestSnapshotBasic3D TestSnapshotInstall3D TestSnapshotInstallUnreliable3D
TestSnapshotInstallCrash3D TestSnapshotInstallUnCrash3D TestSnapshotAllCrash3D TestSnapshotInit3D
"""

MIT_LAB_4 = """
TestBasic4A TestConcurrent4A TestLeaderFailure4A TestLeaderPartition4A TestRestartReplay4A
TestShutdown4A TestRestartSubmit4A TestSnapshot4C
TestBasic4B TestSpeed4B TestConcurrent4B TestUnreliable4B TestOnePartition4B
TestManyPartitionsOneClient4B TestManyPartitionsManyClients4B TestPersistOneClient4B
TestPersistConcurrent4B TestPersistConcurrentUnreliable4B TestPersistPartition4B
TestPersistPartitionUnreliable4B TestPersistPartitionUnreliableLinearizable4B
TestSnapshotRPC4C TestSnapshotSize4C TestSpeed4C TestSnapshotRecover4C
TestSnapshotRecoverManyClients4C TestSnapshotUnreliable4C TestSnapshotUnreliableRecover4C
TestSnapshotUnreliableRecoverConcurrentPartition4C
TestSnapshotUnreliableRecoverConcurrentPartitionLinearizable4C
"""

TINYKV_2 = """
TestBasic2B TestConcurrent2B TestUnreliable2B TestOnePartition2B TestManyPartitionsOneClient2B
TestManyPartitionsManyClients2B TestPersistOneClient2B TestPersistConcurrent2B
TestPersistConcurrentUnreliable2B TestPersistPartition2B TestPersistPartitionUnreliable2B
TestOneSnapshot2C TestSnapshotRecover2C TestSnapshotRecoverManyClients2C TestSnapshotUnreliable2C
TestSnapshotUnreliableRecover2C TestSnapshotUnreliableRecoverConcurrentPartition2C
"""

TINYKV_3 = """
TestTransferLeader3B TestBasicConfChange3B TestConfChangeRemoveLeader3B TestConfChangeRecover3B
TestConfChangeRecoverManyClients3B TestConfChangeUnreliable3B TestConfChangeUnreliableRecover3B
TestConfChangeSnapshotUnreliableRecover3B
TestConfChangeSnapshotUnreliableRecoverConcurrentPartition3B
TestOneSplit3B TestSplitRecover3B TestSplitRecoverManyClients3B TestSplitUnreliable3B
TestSplitUnreliableRecover3B TestSplitConfChangeSnapshotUnreliableRecover3B
TestSplitConfChangeSnapshotUnreliableRecoverConcurrentPartition3B
"""

ETCD_MEMBERS = """
TestAddMemberAfterClusterFullRotation TestConcurrentRemoveMember TestRestartRemoved
TestRemoveMemberAndWALReplay TestRejectUnhealthyAdd TestRejectUnhealthyRemove
"""
"""From cluster_test.go and member_test.go. Other suites cover growing, shrinking and restarts."""

TINYKV_SCANS = """
TestRawScan1 TestRawScanAfterRawPut1 TestRawScanAfterRawDelete1 TestIterWithRawDelete1
TestScanEmpty4C TestScanLimitZero4C TestScanAll4C TestScanLimit4C TestScanDeleted4C
"""
"""From server_test.go and commands4c_test.go. The rest cover column families and locks."""

ETCD_KV = """
TestV3PutOverwrite TestV3PutRestart TestV3CompactCurrentRev
TestV3TxnTooManyOps TestV3TxnDuplicateKeys TestV3TxnRevision TestV3TxnCmpHeaderRev
TestV3TxnRangeCompare TestV3TxnNestedPath TestV3TxnInvalidRange
TestV3DeleteRange TestV3TooLargeRequest TestV3LargeRequests TestV3RangeRequest
TestV3RangeStreamCount TestV3RangeStreamPartialThenCompacted
TestV3RangeStreamWriteBetweenChunks TestV3RangeStreamLargeValues
"""
"""From v3_grpc_test.go. The rest cover leases, hashes, quotas and TLS."""


def test_every_ported_test_exists():
    """Names are compared without case or underscores: TestFigure83C is test_figure_8_3c."""
    files = (ROOT / "tests").rglob("test_*.py")
    ours = {
        name.replace("_", "")
        for file in files
        for name in re.findall(r"^def (test_\w+)", file.read_text(), re.MULTILINE)
    }
    theirs = f"{MIT_LAB_2} {MIT_LAB_3} {MIT_LAB_4} {TINYKV_2} {TINYKV_SCANS} {ETCD_KV}".split()
    theirs += f"{TINYKV_3} {ETCD_MEMBERS}".split()
    assert [name for name in theirs if name.lower() not in ours] == []
