"""The sans-IO core of the client: request builders, routing, retries and the watch loop."""
