"""The sans-IO logic of the Clerk actor: request builders, routing, retries and watches.

Read router.py first, and then session.py. Skip sharded/ unless you work on sharded spaces.
"""
