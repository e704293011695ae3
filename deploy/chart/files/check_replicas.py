# ruff: noqa: INP001, S603 - the chart runs this script in a job, with a fixed command
"""Fails if the cluster has a member that is not among the pods named in the arguments."""

import json
import subprocess
import sys

LIST_MEMBERS = ["kvorum", "member", "list", "--json", "--timeout", "5"]
NO_RESPONSE = 1
MEMBER_ROLES = {"leader", "voter", "joining", "learner"}  # a learner may vote in regions

listing = subprocess.run(LIST_MEMBERS, stdout=subprocess.PIPE, check=False)
if listing.returncode == NO_RESPONSE:
    sys.exit(0)  # the cluster is down, and this change may be its repair
listing.check_returncode()

pods = sys.argv[1:]
rows = json.loads(listing.stdout)["members"]
dropped = [row["name"] for row in rows if row["role"] in MEMBER_ROLES and row["name"] not in pods]
if dropped:
    sys.exit(
        f"replicas={len(pods)} would drop {', '.join(dropped)} from the cluster, so nothing was"
        " changed: first run `kvorum member remove` for each, or leave replicas as it is"
    )
