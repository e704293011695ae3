"""The web gateway: the cluster page, its JSON API, and the monitoring endpoints.

Read `server.py` first. The code that runs in the browser is in `page/`.
"""
