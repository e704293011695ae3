"""The interface through which a client, which does no I/O itself, logs its retries."""


class Observer:
    """Receives events that are worth logging. This base class ignores them."""

    def on_retry(self, endpoint: str, cause: str) -> None:
        """Log that the requests sent to `endpoint` are being retried, and why."""

    def on_server_change(self, old: str, new: str) -> None:
        """Log that results now come from a different server, usually a new leader."""
