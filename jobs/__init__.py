"""Integrations with other libraries. Each needs the extra of the same name.

Read `celery.py` or `apscheduler/store.py` first; they are independent.
"""
