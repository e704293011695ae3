"""The routing table of a sharded space."""

from kvorum.kv.clerk.sharded.routes import Routes
from kvorum.kv.state.sharded.region_catalog import CatalogEditor
from kvorum.messages.peer import Membership
from kvorum.messages.regions import NO_REGIONS, RegionState, ShardedSpace, Sharding

SPACE = ShardedSpace(b"orders", 0, 0, Sharding(b"/"), 1)


def test_an_outdated_listing_during_a_write_does_not_close_the_routes_permanently():
    editor, routes = CatalogEditor(NO_REGIONS, Membership((1,))), Routes()
    editor.create_space(SPACE, 0)
    editor.place(1, (1,))
    editor.split(SPACE.name, b"m/", 0)
    outdated = editor.catalog.regions
    editor.advance(1, 0, RegionState.SEALING)
    editor.advance(1, 0, RegionState.SEALED)
    routes.update(SPACE, editor.catalog.regions)

    routes.all[0].writes = 1
    routes.update(SPACE, outdated)
    routes.all[0].writes = 0
    routes.update(SPACE, editor.catalog.regions)

    assert [(route.region, route.is_closed) for route in routes.all] == [(2, False), (3, False)]
