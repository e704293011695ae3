site_name: Kvorum
site_description: A replicated key-value store in Python, built on Raft
site_dir: build/site
strict: true
use_directory_urls: false  # so that pages also open from disk
extra_css: [site.css]
hooks: [docs/hooks.py]
exclude_docs: |
  /*.py
  __pycache__
not_in_nav: /internals/decisions/0*.md
validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false
  icon: {logo: material/database-check}
  features:
    - content.code.copy
    - navigation.footer
    - navigation.tabs
    - navigation.top
    - search.highlight
    - toc.follow
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: blue grey
      toggle: {icon: material/weather-night, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: blue grey
      toggle: {icon: material/weather-sunny, name: Switch to light mode}

plugins:
  - search:
      # Also split at punctuation, so that `readyz` finds /readyz, and `port` finds etcd.port.
      separator: '[\s\-,:=/()\[\]{}"]+|\.(?!\d)'
  - mkdocstrings:
      handlers:
        python:
          options:
            extensions: [docs/defaults.py]
            filters: ["!^_"]
            heading_level: 2
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_bases: false
            show_if_no_docstring: false
            show_overloads: false  # up to four signatures would precede the real one
            show_root_full_path: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
            docstring_section_style: list
            docstring_options: {warn_missing_types: false}

markdown_extensions:
  - admonition
  - sane_lists
  - tables
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}  # as on GitHub
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_code_format

nav:
  - Home:
      - Overview: index.md
      - Guarantees: guarantees.md
      - Compared with other systems: comparison.md
      - For readers of MIT 6.824 and TinyKV: courses.md
      - Changelog: CHANGELOG.md
  - Tutorials:
      - tutorials/embedded-app.md
      - tutorials/elect-a-leader.md
      - tutorials/python-service.md
      - tutorials/sharded-cluster.md
  - How-to guides:
      - Applications:
          - Embed a node: guides/applications/embedded.md
          - Use the Python client: guides/applications/client.md
          - Use Kvorum from a shell: guides/applications/shell.md
          - Use locks, elections and caches: guides/applications/recipes.md
          - Run a job queue: guides/applications/queue.md
          - Move from RQ: guides/applications/rq.md
          - Run scheduled jobs: guides/applications/scheduler.md
          - Run Celery beat with failover: guides/applications/celery.md
          - Share APScheduler jobs: guides/applications/apscheduler.md
          - Shard a space: guides/applications/scaling.md
          - Test your application: guides/applications/testing.md
          - Serve etcd clients: guides/applications/etcd.md
          - Migrate from etcd: guides/applications/etcd-migration.md
      - Operations:
          - Deploy three hosts: guides/operations/deploy.md
          - Run in containers: guides/operations/containers.md
          - Run in Kubernetes: guides/operations/kubernetes.md
          - Survive the loss of a zone: guides/operations/zones.md
          - Operate a cluster: guides/operations/operating.md
          - Back up and restore: guides/operations/backup.md
          - Undo a deletion: guides/operations/undo.md
          - Check a cluster: guides/operations/doctor.md
          - Test the guarantees: guides/operations/torture.md
          - Find the busiest client: guides/operations/top.md
          - Troubleshoot and recover: guides/operations/troubleshooting.md
          - Secure a cluster: guides/operations/security.md
          - Rotate the cluster key: guides/operations/key-rotation.md
          - Use the web page: guides/operations/web.md
  - Reference:
      - Python API:
          - reference/api/stability.md
          - reference/api/embedded.md
          - reference/api/clerk.md
          - reference/api/async-clerk.md
          - reference/api/op.md
          - reference/api/recipes.md
          - reference/api/jobs.md
          - reference/api/admin.md
          - reference/api/errors.md
          - reference/api/testing.md
      - Commands:
          - kvorum: reference/commands/kvorum.md
          - clerk: reference/commands/clerk.md
          - reference/commands/scripting.md
      - Configuration: reference/configuration.md
      - reference/settings.md
      - Metrics: reference/metrics.md
      - reference/logs.md
      - reference/audit.md
      - reference/data-directory.md
      - Limits: reference/limits.md
      - reference/platforms.md
      - reference/glossary.md
      - Benchmarks:
          - Running benchmarks: reference/benchmarks/README.md
          - Compared with etcd: reference/benchmarks/versus.md
          - reference/benchmarks/latency.md
          - reference/benchmarks/scale-out.md
      - Security policy: SECURITY.md
  - Internals:
      - internals/tour.md
      - internals/architecture.md
      - internals/storage.md
      - internals/regions.md
      - internals/transactions.md
      - internals/wire.md
      - Testing:
          - internals/testing/invariants.md
          - internals/testing/papermap.md
          - internals/testing/scenarios.md
          - internals/testing/simulation.md
          - internals/testing/etcd-testing.md
      - Contributing: CONTRIBUTING.md
      - internals/adding-an-operation.md
      - Decision records: internals/decisions/README.md
