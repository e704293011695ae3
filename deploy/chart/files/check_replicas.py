# ruff: noqa: INP001, S603 - the chart runs this script in a job, with a fixed command
"""Fails unless every member of the cluster is among the pods named in the arguments."""

import json
import subprocess
import sys

LIST_MEMBERS = ["kvorum", "member", "list", "--json", "--timeout", "5"]
MEMBER_ROLES = {"leader", "voter", "joining", "learner"}  # a learner may vote in regions

listing = subprocess.run(LIST_MEMBERS, stdout=subprocess.PIPE, check=False)
if listing.returncode:
    sys.exit(
        "the members could not be listed, so nothing was changed: try again, or pass --no-hooks if"
        " you are sure that no member would be dropped"
    )

pods = sys.argv[1:]
rows = json.loads(listing.stdout)["members"]
dropped = [row["name"] for row in rows if row["role"] in MEMBER_ROLES and row["name"] not in pods]
if dropped:
    sys.exit(
        f"replicas={len(pods)} would drop {', '.join(dropped)} from the cluster, so nothing was"
        " changed: first run `kvorum member remove` for each, or leave replicas as it is"
    )
