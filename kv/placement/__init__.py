"""Places the regions of sharded spaces on stores. docs/regions.md has the protocols.

controller.py  runs on the system region's leader, and decides what to split and move
balance.py     chooses which store should get a peer or a leader
replicas.py    runs on every store, and makes its peers match the catalog
placement.py   connects controller.py and replicas.py to the node's replica of the system region
reports.py     measures a store's peers for the controller
"""
