# `make docs` builds the manual into ./site, and `make docs-serve` serves it. Every page must be in `nav`.
site_name: natsfleet
site_description: A NATS server that keeps what it acknowledges
use_directory_urls: false
exclude_docs: |
  *.py
  __pycache__/
hooks: [docs/site/hooks.py]
extra_css: [site/style.css]
plugins: [search]

theme:
  name: material
  font: false # The theme would load its fonts from another host.
  features: [navigation.tabs, navigation.sections, navigation.indexes, navigation.footer, content.code.copy, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: { icon: material/weather-night, name: Use dark colours }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: { icon: material/weather-sunny, name: Use light colours }

markdown_extensions:
  - toc: { permalink: true, toc_depth: 3 }
  - sane_lists
  - pymdownx.highlight
  - pymdownx.superfences

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

nav:
  - Start: README.md
  - Tutorial: tutorial.md
  - Guides:
      - howto/README.md
      - Set up:
          - howto/install.md
          - howto/production-cluster.md
          - howto/containers.md
          - howto/kubernetes.md
          - howto/run-a-cluster.md
          - howto/production.md
          - howto/file-systems.md
          - howto/run-roles-separately.md
          - howto/migrate.md
      - Secure:
          - howto/secure.md
          - howto/replace-secrets.md
          - howto/certificates.md
          - howto/ocsp.md
          - howto/identity-provider.md
          - howto/stamp-publishers.md
          - howto/run-with-operators.md
          - howto/account-server.md
          - howto/auth-callout.md
          - howto/limits.md
          - howto/rate-limits.md
          - howto/permissions.md
          - howto/restrict-stream-reads.md
          - howto/encrypt-streams.md
      - Watch:
          - howto/console.md
          - howto/expose-the-console.md
          - howto/observe.md
          - howto/logs.md
          - howto/diagnose.md
          - howto/trace-messages.md
          - howto/audit-the-api.md
      - Change and upgrade:
          - howto/change-a-cluster.md
          - howto/upgrade.md
          - howto/restart-a-node.md
          - howto/move-streams.md
          - howto/purge-an-account.md
      - Back up and recover:
          - howto/back-up-and-restore.md
          - howto/disaster-recovery.md
      - Connect sites and devices:
          - howto/edge.md
          - howto/retailer.md
          - howto/watch-sites.md
          - howto/revoke-sites.md
          - howto/site-template.md
          - howto/manage-sites.md
          - howto/move-the-hub.md
          - howto/other-leafnodes.md
          - howto/networks.md
          - howto/supercluster.md
          - howto/reach-streams.md
          - howto/mirrors-and-sources.md
          - howto/mirror-a-bucket.md
          - howto/mqtt.md
          - howto/mqtt-at-sites.md
      - Build applications:
          - howto/http-api.md
          - howto/choose-guarantees.md
          - howto/tiered-storage.md
          - howto/order-by-key.md
          - howto/dead-letters.md
          - howto/schedule-messages.md
          - howto/test-an-application.md
  - Concepts:
      - guarantees.md
      - concepts/guarantees-in-detail.md
      - concepts/reads.md
      - concepts/clocks.md
      - concepts/secure-deletes.md
      - concepts/lost-tails.md
      - concepts/api-load.md
      - concepts/planned-events.md
      - concepts/offline-streams.md
      - concepts/backups.md
      - concepts/memory.md
      - concepts/server-connections.md
      - concepts/catch-up.md
      - concepts/edge-sites.md
      - concepts/mqtt.md
      - concepts/permissions.md
      - concepts/console-logins.md
      - performance.md
  - Reference:
      - reference/README.md
      - Commands:
          - reference/commands/README.md
          - admin: reference/commands/admin.md
          - backup: reference/commands/backup.md
          - container: reference/commands/container.md
          - edge: reference/commands/edge.md
          - health: reference/commands/health.md
          - http_api: reference/commands/http_api.md
          - init: reference/commands/init.md
          - jetstream_node: reference/commands/jetstream_node.md
          - migrate: reference/commands/migrate.md
          - monitor: reference/commands/monitor.md
          - redrive: reference/commands/redrive.md
          - resolver: reference/commands/resolver.md
          - restore: reference/commands/restore.md
          - rolling-upgrade: reference/commands/rolling-upgrade.md
          - router: reference/commands/router.md
          - secret: reference/commands/secret.md
          - server: reference/commands/server.md
          - status: reference/commands/status.md
          - store: reference/commands/store.md
          - token: reference/commands/token.md
          - up: reference/commands/up.md
          - version: reference/commands/version.md
          - reference/connection-options.md
          - reference/backup-settings.md
          - reference/signals.md
      - Configuration:
          - reference/options.md
          - reference/declared-streams.md
          - reference/configuration-files.md
          - reference/metadata-keys.md
          - reference/tiers.md
      - Monitoring:
          - reference/metrics.md
          - reference/monitoring-endpoints.md
          - reference/console.md
          - runbook.md
      - APIs:
          - reference/http-api.md
          - reference/testing-api.md
      - Compatibility:
          - compatibility.md
          - compatibility/jetstream.md
          - compatibility/security.md
          - compatibility/connections.md
          - compatibility/operations.md
      - More:
          - formats.md
          - glossary.md
  - Design:
      - architecture.md
      - design/roles.md
      - design/messages.md
      - design/raft.md
      - design/storage.md
      - design/tiers.md
      - design/copies.md
      - design/scheduler.md
      - design/identity.md
      - design/site-settings.md
      - design/operations.md
      - design/http-api.md
      - design/testing.md
      - design/decisions.md
      - dependencies.md
  - Project:
      - CHANGELOG.md
      - CONTRIBUTING.md
      - SECURITY.md
