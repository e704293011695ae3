# Configuration of a Kvorum cluster. Every value shown is the default, so any line can be omitted.
# Names end in their unit: _ms for milliseconds, _bytes for bytes.
# Use the same file on every host. A variable such as KVORUM_LOGGING_LEVEL overrides a setting;
# see docs/reference/configuration.md.

cluster: kvorum       # the name shown in status output and metrics; must be the same on all hosts
data_directory: data  # holds one subdirectory per node; relative to this file

# An entry may add a zone, as in `zone: eu-1a`. The replicas of each region are spread over zones.
nodes:  # the initial members; never change or reuse an id; other nodes must reach each host
  - {name: node1, id: 1, host: 127.0.0.1, client_port: 7101, peer_port: 7201}
  - {name: node2, id: 2, host: 127.0.0.1, client_port: 7102, peer_port: 7202}
  - {name: node3, id: 3, host: 127.0.0.1, client_port: 7103, peer_port: 7203}

# Only after most hosts got new addresses at once; see docs/guides/operations/troubleshooting.md.
moved_from: {}  # the previous client address per node name, e.g. {node4: "10.0.0.4:7101"}

raft:  # elections and leadership; § refers to the Raft paper
  election_timeout_ms_min: 150  # lengthened automatically while the cluster is slow (§5.6)
  election_timeout_ms_max: 300  # twice the minimum makes split votes rare (§9.3)
  heartbeat_ms: 50              # a third of the minimum timeout, so two heartbeats can be lost
  lease_reads: false            # skip the heartbeat round on reads; trusts clocks (thesis §6.4.1)

replication:  # log compaction
  log_trailing_entries: 10000  # kept, up to 32 MiB; a follower that misses more needs a snapshot

limits:  # client requests; see docs/reference/limits.md
  value_bytes_max: 1572864  # 1.5 MiB, as in etcd; at most 16 MiB. Requests may be 512 KiB larger

storage:  # history and disk space
  history_ms: 600000            # how long old revisions stay readable by scans, watches and backups
  history_bytes: 268435456      # compact earlier if the old versions take this much disk space
  disk_reserve_bytes: 67108864  # reserved so that a node with a full disk can still vote and delete
  quota_bytes: 0                # raise a NOSPACE alarm when the data exceeds this size; 0: no quota

regions:  # only for sharded spaces; see docs/guides/applications/scaling.md
  region_bytes_max: auto       # split above this size; auto: one or two per node, of up to 5 GiB
  store_timeout_ms: 600000     # replace the replicas of a node that has been down for this long
  balance: true                # spread replicas over zones, and even out data, leaders and load

quotas:  # 0: no quota; exceeding one fails with QuotaExceeded; see docs/guides/operations/security.md
  bytes_per_space: 0    # total size of a space's current keys and values
  leases_per_user: 0    # leases that one user owns
  sessions_per_user: 0  # a clerk that writes has one; a new one displaces the oldest
  watches_per_user: 0   # watches of one user on each node, per region

security:  # encryption between clients and nodes; see docs/guides/operations/security.md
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
  client_crl: null  # file of revoked client certificates (DER or PEM); read for every connection
  cipher_suites: []  # for TLS 1.2, e.g. [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256]; []: the defaults
  txn_ops_max: 128  # compares, or operations per branch, in a transaction; at most 1024

host:  # how a node uses its machine
  listen_address: null      # the address to bind, such as 0.0.0.0 or "::"; null: the node's host
  listen_client_port: null  # the port to bind behind a port mapping; null: the node's client_port
  listen_peer_port: null    # likewise; null: the node's peer_port
  listen_web_port: null     # likewise; null: the node's client_port + web.port_offset
  listen_etcd_port: null    # likewise; null: the node's port from the etcd section
  zone: null                # the zone of this machine; null: the zone in the node's entry, if any

logging:  # the nodes' event logs
  level: info               # debug, info, warning or error
  format: human             # human, or json for one object per line
  file_bytes_max: 16777216  # rotate a log or audit file at this size; one old file is kept
