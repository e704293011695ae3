"""Plays the log writer for a Peer."""

from kvorum.messages.local import LogWritten
from kvorum.messages.peer import SYSTEM_REGION


def settle(peer):
    """Complete all log writes, and return everything sent in the meantime."""
    output = peer.turn()
    while True:
        for write in output.to_writer:
            peer.on_local(LogWritten(SYSTEM_REGION, write.number))
        more = peer.turn()
        output = type(output)(*(old + new for old, new in zip(output, more, strict=True)))
        if not more.to_writer:
            return output
        output.to_writer[:] = more.to_writer
