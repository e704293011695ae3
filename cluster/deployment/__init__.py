"""Generates the files that install a cluster on other hosts, for `kvorum init`.

Read `bundle.py` first.
"""
