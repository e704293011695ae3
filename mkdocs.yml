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
not_in_nav: /decisions/0*.md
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
      - Changelog: CHANGELOG.md
  - Tutorials:
      - tutorials/embedded-app.md
      - tutorials/elect-a-leader.md
      - tutorials/python-service.md
      - tutorials/sharded-cluster.md
  - How-to guides:
      - Applications:
          - Embed a node: embedded.md
          - Use the Python client: client.md
          - Use Kvorum from a shell: shell.md
          - Use locks, elections and caches: recipes.md
          - Run a job queue: queue.md
          - Run scheduled jobs: scheduler.md
          - Run Celery beat with failover: celery.md
          - Share APScheduler jobs: apscheduler.md
          - Shard a space: scaling.md
          - Test your application: testing.md
          - Serve etcd clients: etcd.md
          - Migrate from etcd: etcd-migration.md
      - Operations:
          - Deploy three hosts: deploy.md
          - Run in containers: containers.md
          - Run in Kubernetes: kubernetes.md
          - Operate a cluster: operating.md
          - Back up and restore: backup.md
          - Check a cluster: doctor.md
          - Test the guarantees: torture.md
          - Troubleshoot and recover: troubleshooting.md
          - Secure a cluster: security.md
          - Rotate the cluster key: key-rotation.md
          - Use the web page: web.md
  - Reference:
      - Python API:
          - api/stability.md
          - api/embedded.md
          - api/clerk.md
          - api/async-clerk.md
          - api/op.md
          - api/recipes.md
          - api/admin.md
          - api/errors.md
          - api/testing.md
      - Commands:
          - kvorum: commands/kvorum.md
          - clerk: commands/clerk.md
          - scripting.md
      - Configuration: configuration.md
      - settings.md
      - Metrics: metrics.md
      - logs.md
      - audit.md
      - data-directory.md
      - Limits: limits.md
      - platforms.md
      - Benchmarks:
          - Running benchmarks: benchmarks/README.md
          - Compared with etcd: benchmarks/versus.md
          - Production sizes: benchmarks/production.md
      - Security policy: SECURITY.md
  - Internals:
      - tour.md
      - architecture.md
      - storage.md
      - regions.md
      - transactions.md
      - wire.md
      - Testing:
          - invariants.md
          - papermap.md
          - scenarios.md
          - simulation.md
          - etcd-testing.md
      - Contributing: CONTRIBUTING.md
      - adding-an-operation.md
      - Decision records: decisions/README.md
