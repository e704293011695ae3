"""The threads, ZeroMQ sockets and clocks that run the sans-IO Raft and key-value cores.

An actor owns its sockets, and its core decides what to do with each message. A DEALER connects to
a ROUTER. Responses return the same way, except that Raft sends to other nodes only on its DEALERs.

    Actor        File               Sockets                      Core
    -----------  -----------------  ---------------------------  -----------------------
    Clerk        clerk/threaded.py  DEALER to each KVServer      kv/clerk/core.py
                 or clerk/aio.py

    KVServer     kvserver/actor.py  ROUTER for Clerks            kv/server/server.py
                                    DEALER to Raft
                                    DEALER to the StateWriter

    Raft         raft.py            ROUTER for the KVServer      raftstore/store.py,
                                    ROUTER for other nodes       which drives
                                    DEALER to each other node    raft/core.py
                                    DEALER to the LogWriter

    LogWriter    log_writer.py      ROUTER for Raft and the      storage/log_writer.py
                                    StateWriter

    StateWriter  state_writer.py    ROUTER for the KVServer      storage/state_writer.py
                                    DEALER to the LogWriter

The Clerk runs in the application: as the thread of a `ClerkActor`, or on an asyncio event loop. The
other four are threads of a node, and reach each other over `inproc://`.

Until a node has usable data, an actor in `node/bootstrap.py` or `node/repair.py` answers on its
ports instead of those four. In every phase, the actor in `connections/zap.py` answers ZeroMQ's
requests to authenticate a connection.

Read `loop.py` first, which every actor of a node runs, and then `node/wiring.py`.
"""
