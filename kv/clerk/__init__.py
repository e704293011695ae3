"""The sans-IO logic of the Clerk actor: request builders, routing, retries and watches.

Read core.py first, and then session.py. The table in selector.py says where a request goes, and
when it is retried. addresses.py finds the nodes if their own addresses do not work from here. Skip
sharded/ unless you work on sharded spaces.
"""
