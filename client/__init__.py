"""The public client API: `Clerk`, `AsyncClerk` and the objects they return."""
