"""Administration of a running cluster, for `clerk.admin` and Kvorum's own tools.

Read admin.py first. It has the public methods.

- nodes.py, auth.py and region_admin.py have the procedures for nodes, users and regions.
  region_info.py has the records that describe a region, and progress.py decides how long to wait.
- monitor.py follows a whole cluster. status.py, problems.py and trace.py interpret what a node
  reports.
- recovery.py decides whether a region may be recovered, and revisions.py chooses the revisions
  with which a recovered or restored cluster starts.
"""
