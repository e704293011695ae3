# A Kvorum cluster. Every value here is the default: a line left out means the same.
# A unit ends each name: _ms are milliseconds, _bytes are bytes; _min and _max are bounds.
# Every node of a cluster reads the same file. docs/operating.md tells how to change it.

cluster: kvorum         # nodes and clerks that name another cluster are refused
data_directory: data    # each node has a directory in it; relative to this file

nodes:                  # never change or reuse an id; host: where the other nodes reach the node
  - {name: node1, id: 1, host: 127.0.0.1, client_port: 7101, peer_port: 7201}
  - {name: node2, id: 2, host: 127.0.0.1, client_port: 7102, peer_port: 7202}
  - {name: node3, id: 3, host: 127.0.0.1, client_port: 7103, peer_port: 7203}

# Elections and leadership
tick_ms: 10                    # Raft's unit of time; shorter costs CPU, longer costs precision
election_timeout_ms_min: 150   # §5.6: ten times a heartbeat's round trip, disk included
election_timeout_ms_max: 300   # §9.3: twice the minimum rarely splits a vote among five
heartbeat_ms: 50               # a third of the shortest timeout: two may get lost
transfer_timeout_ms: 300       # thesis §3.10: a handover that takes longer is given up
disk_stall_ms: 1000            # a leader hands over if a write to its disk takes this long
pre_vote: true                 # thesis §9.6: a node that was cut off does not unseat the leader
check_quorum: true             # thesis §6.2: a leader that reaches no majority stops leading
lease_reads: false             # thesis §6.4.1: reads need no heartbeats, but trust the clocks
lease_drift_percent: 10        # how much faster another node's clock may run than the leader's

# Replication
majority_first: true           # send to a majority at once, to the rest with the next heartbeat
append_bytes_max: 1048576      # one message: 10 ms of a gigabit link, so heartbeats wait little
inflight_messages_max: 64      # unanswered appends to one follower: enough to fill a round trip
inflight_bytes_max: 8388608    # their bytes: the memory that a hung follower costs the leader
unapplied_bytes_max: 67108864  # entries not yet committed or applied; beyond it writes are refused
apply_bytes_max: 4194304       # handed to the state machine at once: keeps one turn short

# Log compaction and snapshots
log_trailing_entries: 10000    # entries kept after a flush: a short absence needs no snapshot
log_trailing_bytes: 33554432   # their bytes at most: they take memory, and a restart reads them
log_behind_bytes_max: 134217728   # for a follower that lags; beyond it a snapshot is cheaper
snapshot_window_bytes: 4194304    # unacknowledged bytes of a snapshot, for each follower
snapshot_retry_ms: 200         # no answer for so long: send again from what was acknowledged
promote_lag_entries_max: 1000  # a learner that lacks at most this many entries may become a voter

# Limits on the requests of clerks (Kvorum's clients)
key_bytes_max: 500             # LMDB takes 511, a prefix included
value_bytes_max: 1048576       # one value: must fit into one entry of the log, at most 1835008
pending_bytes_max: 67108864    # unanswered writes of all clerks; beyond it: Overloaded
client_inflight_max: 4096      # unanswered write requests of one connection; beyond it: Overloaded
reads_max: 65536               # reads that wait for their read index; beyond it: Overloaded

# When the state is written to disk; the log is synced before every acknowledgement anyway
flush_bytes: 67108864          # flush when changes and their pages take this much memory
flush_keys: 100000             # or at this many changes: bounds what a restart replays
flush_ms: 5000                 # or when the changes are this old
history_ms: 600000             # how long the past can be read: enough for a scan or a backup
history_bytes: 268435456       # the history is shorter if this much was written in that time
disk_reserve_bytes: 67108864   # left free: a full disk still takes votes, terms and deletions

# Encryption between clients and nodes; docs/security.md tells more
client_encryption: auto        # auto (all but connections within one machine), always or never
public_key: null               # for clients without cluster.key: `kvorum key --public` prints it

# Metrics and the web page of each node; the page shows every key until `kvorum access limit`
web_access: loopback           # loopback or network: where the page is; metrics: no page; nobody
web_port_offset: 200           # added to a node's client port; if that port is taken, no page

# etcd's API; its clients may do everything until `kvorum access limit`
etcd_port: 0                   # such as 2379; further nodes of a host get the next ports; 0: off
etcd_cert: null                # a file with a certificate: clients must use TLS
etcd_key: null                 # the file with its private key, unless etcd_cert has it too
etcd_client_ca: null           # an authority's certificate: clients must show one signed by it
etcd_quota_bytes: 0            # etcd's clients cannot put beyond this size of all data; 0: no quota

# The launcher, and the nodes' log files
system_tuning: true            # asks Linux for cores that wake sooner: a lone put takes a third less
stop_timeout_ms: 10000         # a node that has not stopped by then is killed, and loses nothing
restart_delay_ms_min: 200      # before a node that died is started again; doubles each time
restart_delay_ms_max: 10000    # the longest such delay
restart_healthy_ms: 10000      # a node that ran for so long begins with the shortest delay again
log_file_bytes_max: 16777216   # a node's log file is rotated at this size; one older file is kept
log_level: info                # debug, info, warning or error
log_format: human              # human, or json: one object a line
