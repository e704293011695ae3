"""The Raft consensus algorithm as a deterministic state machine, with no I/O, clock or threads.

The caller (the *driver*) feeds in messages, ticks and proposals, and gets back a `Ready` that
lists what to send, persist and apply. Names follow the extended Raft paper; "§5.2" refers to the
paper and "thesis §4.3" to Ongaro's dissertation. docs/internals/testing/papermap.md maps both to
the code.

    core         the public API and message dispatch; start reading here
    ready        builds each Ready, and handles reports of completed I/O
    election     RequestVote, PreVote and CheckQuorum
    replication  AppendEntries, heartbeats and the commit rule
    snapshot     InstallSnapshot and log compaction
    roles        transitions between follower, candidate and leader
    transfer     leadership transfer
    reads        ReadIndex and lease reads
    membership   single-server changes and joint consensus
    timeouts     how timeouts grow while servers or links are slow
    invariants   assertions that run after every event
    state/       the Raft record, the log, follower progress and quorum arithmetic

Each module imports only modules listed below it.
"""
