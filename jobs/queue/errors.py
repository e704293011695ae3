"""The exception of a queue that has no job to hand out."""


class QueueTimeout(TimeoutError):
    """No job became available within the timeout of `Queue.take`.

    Nothing has failed, so this is not a `KvorumError`. An outage raises `Unavailable` or
    `OutcomeUnknown` instead, which are subclasses of `TimeoutError` too.
    """
