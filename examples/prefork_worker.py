"""A WSGI application that hands out consecutive invoice numbers from several worker processes.

    gunicorn --preload --workers 4 prefork_worker:app
    curl localhost:8000

With `--preload`, the clerk and the cache are created before gunicorn forks. Each worker reconnects
by itself with its own session.
"""

import os
from wsgiref.types import StartResponse, WSGIEnvironment

from kvorum import Clerk

db = Clerk(codec="text")  # KVORUM_ENDPOINTS, or the cluster of `kvorum up`
config = db.cache("config/")


def app(_: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
    # If the leader fails, the clerk retries, and the cluster applies the increment only once.
    number = db.increment("invoices/last")
    start_response("200 OK", [("Content-Type", "text/plain"), ("X-Worker", str(os.getpid()))])
    return [f"{config.get('config/invoice_prefix', 'INV')}-{number}\n".encode()]
