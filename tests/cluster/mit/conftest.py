"""Keeps each client on one side of a partition, as the MIT tests assume."""

import pytest

from kvorum.actors.clerk import connections
from kvorum.messages.client import MemberList
from kvorum.messages.client_codec import decode_reply


@pytest.fixture(autouse=True)
def disable_member_discovery(monkeypatch):
    """Disable member discovery, through which a minority's client would find the majority."""

    def without_members(frame):
        reply = decode_reply(frame)
        return reply._replace(members=()) if isinstance(reply, MemberList) else reply

    monkeypatch.setattr(connections, "decode_reply", without_members)
