"""The sans-IO logic of the Clerk actor: request builders, routing, retries and watches."""
