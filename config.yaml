# Configuration of a Kvorum cluster. Every value shown is the default, so any line can be omitted.
# Names end in their unit: _ms for milliseconds, _bytes for bytes.
# Use the same file on every host. A variable such as KVORUM_RAFT_TICK_MS overrides a setting;
# see docs/configuration.md.

cluster: kvorum       # the name shown in status output and metrics; must be the same on all hosts
data_directory: data  # holds one subdirectory per node; relative to this file

nodes:  # the initial members; never change or reuse an id; other nodes must reach each host
  - {name: node1, id: 1, host: 127.0.0.1, client_port: 7101, peer_port: 7201}
  - {name: node2, id: 2, host: 127.0.0.1, client_port: 7102, peer_port: 7202}
  - {name: node3, id: 3, host: 127.0.0.1, client_port: 7103, peer_port: 7203}

raft:  # elections and leadership; § refers to the Raft paper
  tick_ms: 10                   # timer resolution; a shorter tick costs more CPU
  election_timeout_ms_min: 150  # lengthened automatically while the cluster is slow (§5.6)
  election_timeout_ms_max: 300  # twice the minimum makes split votes rare (§9.3)
  heartbeat_ms: 50              # a third of the minimum timeout, so two heartbeats can be lost
  transfer_timeout_ms: 300      # abort a leadership transfer after this long (thesis §3.10)
  disk_stall_ms: 1000           # a leader whose write takes this long gives way to faster nodes
  pre_vote: true                # a rejoining node does not disrupt the leader (thesis §9.6)
  check_quorum: true            # a leader steps down if it cannot reach a quorum (thesis §6.2)
  lease_reads: false            # skip the heartbeat round on reads; trusts clocks (thesis §6.4.1)
  lease_drift_percent: 10       # clock drift between nodes that lease reads tolerate

replication:  # flow control, log compaction and snapshots
  majority_first: true             # send entries to a quorum now, to others with the next heartbeat
  append_bytes_max: 1048576        # largest AppendEntries, unless a single entry is larger
  inflight_messages_max: 64        # unacknowledged AppendEntries per follower
  inflight_bytes_max: 8388608      # their total size; limits the memory used for a stalled follower
  unapplied_bytes_max: 67108864    # reject writes while this much of the log is unapplied
  apply_bytes_max: 4194304         # largest batch passed to the state machine
  log_trailing_entries: 10000      # entries kept after a flush, so a short outage needs no snapshot
  log_trailing_bytes: 33554432     # their maximum size; they stay in memory and are read on restart
  log_behind_bytes_max: 134217728  # log kept for a lagging follower before it is sent a snapshot
  snapshot_window_bytes: 4194304   # unacknowledged snapshot data per follower
  snapshot_retry_ms: 200           # resend unacknowledged snapshot chunks after this long
  promote_lag_entries_max: 1000    # a learner can be promoted once it is at most this far behind

limits:  # client requests; exceeding one of the last three fails with Overloaded
  key_bytes_max: 16384         # 16 KiB, which is also the highest setting
  value_bytes_max: 1572864     # 1.5 MiB, as in etcd; at most 16 MiB. Requests may be 512 KiB larger
  pending_bytes_max: 67108864  # total size of the writes in progress on a node
  client_inflight_max: 4096    # write requests in progress per user, or connection without auth
  reads_max: 65536             # reads waiting for a read index

storage:  # durability comes from the log; flushing only limits memory use and restart time
  flush_bytes: 67108864         # flush the state to disk when unflushed changes use this much memory
  flush_keys: 100000            # ... or when this many keys have changed
  flush_ms: 5000                # ... or this long after the last flush
  history_ms: 600000            # how long old revisions stay readable by scans, watches and backups
  history_bytes: 268435456      # compact earlier if the replaced values exceed this size
  disk_reserve_bytes: 67108864  # reserved so that a node with a full disk can still vote and delete
  quota_bytes: 0                # raise a NOSPACE alarm when the data exceeds this size; 0: no quota
  verify_interval_ms: 3600000   # check all stored data for damage at startup, and then this often

regions:  # only for sharded spaces; see docs/scaling.md
  region_bytes_max: 268435456  # split a region whose current keys and values exceed this size
  region_load_max: 5000        # ... or that serves more operations per second for 10 s; 0: never
  store_timeout_ms: 600000     # replace the peers of a node that has been down for this long
  balance: true                # move peers and leaders to even out the nodes
  merge_idle_ms: 120000        # merge small neighbors that have been idle for this long; 0: never

quotas:  # 0: no quota; exceeding one fails with QuotaExceeded; see docs/security.md
  bytes_per_space: 0    # total size of a space's current keys and values
  leases_per_user: 0    # leases that one user owns
  sessions_per_user: 0  # a clerk that writes has one; a new one displaces the oldest
  watches_per_user: 0   # watches of one user on each node

security:  # encryption between clients and nodes; see docs/security.md
  client_encryption: auto  # auto (encrypt unless a node uses only loopback), always or never
  public_key: null         # for clients that do not have cluster.key; printed by `kvorum key show`
  initial_admin: null      # set by `kvorum init`: bootstrap with authentication and this admin key

web:  # each node's metrics and web page; the page shows every key until `kvorum auth enable`
  access: loopback  # loopback (page on loopback hosts only), network, metrics (no page) or none
  port_offset: 200  # added to the node's client port

etcd:  # the etcd gateway; needs kvorum[etcd]; clients have full access until `kvorum auth enable`
  port: 0          # for example 2379; a node on 127.0.0.1 uses port + id - 1; 0: disabled
  node_ports: {}   # a port per node name, for nodes that share a host, e.g. {node2: 2380}
  cert: null       # TLS certificate file; if set, clients must use TLS
  key: null        # its private key file, unless the certificate file includes the key
  client_ca: null  # CA certificate file; if set, clients must present a certificate signed by it
  txn_ops_max: 128  # compares, or operations per branch, in a transaction; at most 1024

host:  # how a node uses its machine
  listen_address: null      # the address to bind, such as 0.0.0.0 or "::"; null: the node's host
  listen_client_port: null  # the port to bind behind a port mapping; null: the node's client_port
  listen_peer_port: null    # likewise; null: the node's peer_port
  listen_web_port: null     # likewise; null: the node's client_port + web.port_offset
  listen_etcd_port: null    # likewise; null: the node's port from the etcd section

supervisor:  # how `kvorum up` manages node processes
  stop_timeout_ms: 10000       # kill a node that has not stopped after this long; no data is lost
  restart_delay_ms_min: 200    # delay before restarting a crashed node; doubles after each crash
  restart_delay_ms_max: 10000  # upper bound for that delay
  restart_healthy_ms: 10000    # reset the delay once a node has run for this long

logging:  # the nodes' event logs
  level: info               # debug, info, warning or error
  format: human             # human, or json for one object per line
  file_bytes_max: 16777216  # rotate a log or audit file at this size; one old file is kept
