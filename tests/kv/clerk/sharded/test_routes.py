"""The routing table of a sharded space."""

from kvorum.kv.clerk.reads import ReadCall
from kvorum.kv.clerk.sharded.routes import Routes
from kvorum.kv.commands import encode
from kvorum.kv.commands.command import Key, Name
from kvorum.kv.commands.get import Get
from kvorum.kv.state.sharded.region_catalog import CatalogEditor
from kvorum.messages.client import LINEARIZABLE, ReadRequest, ReadResponse
from kvorum.messages.errors import ErrorCode
from kvorum.messages.peer import Membership
from kvorum.messages.regions import NO_REGIONS, RegionState, ShardedSpace, Sharding
from tests.kv.clerk.harness import Harness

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


def test_a_late_list_of_regions_is_accepted_while_a_call_is_waiting_for_it():
    editor = CatalogEditor(NO_REGIONS, Membership((1,)))
    editor.create_space(SPACE, 0)
    editor.place(1, (1,))
    page = (SPACE,), tuple(editor.catalog.regions.values()), False
    client = Harness(("a",))

    def next_read() -> ReadRequest:
        messages = client.turn() + client.turn()
        (read,) = (message for _, message in messages if isinstance(message, ReadRequest))
        return read

    get = encode(Get(Key(b"key"), space=Name(SPACE.name)))
    client.core.read(LINEARIZABLE, ReadCall("get", get, deadline=30))
    client.receive("a", ReadResponse(next_read().request_id, 1, 0, ((ErrorCode.SHARDED, 0),)))
    listing = next_read()
    for _ in range(20):
        client.turn(1)

    client.receive("a", ReadResponse(listing.request_id, 1, 0, ((ErrorCode.OK, *page),)))

    assert next_read().region == 1
