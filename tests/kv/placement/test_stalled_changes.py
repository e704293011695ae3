"""Changes that can never finish must not use up a store's share of concurrent changes."""

from kvorum.kv.commands.regions import MovePeer
from kvorum.kv.placement.controller import CHANGES_PER_STORE_MAX
from kvorum.messages.hello import NODE_IDS
from tests.kv.placement.stores import SETTINGS, Stores


def test_a_wiped_node_that_had_received_peers_gets_new_ones():
    stores = Stores(nodes=4, settings=SETTINGS._replace(balance=False))
    stores.split(CHANGES_PER_STORE_MAX + 1)
    source, (spare,) = stores.nodes()[0], {1, 2, 3, 4} - set(stores.nodes())
    for record in stores.serving():
        stores.apply(MovePeer(record.id, 0, source, spare))
    stores.run()

    stores.servers[stores.servers.index(spare)] += NODE_IDS
    stores.run()

    assert {peer.store for each in stores.serving() for peer in each.peers} <= set(stores.servers)
