# `mkdocs build` turns docs/ into a static site in site/. It needs Debian's mkdocs and mkdocs-material.
site_name: Tidemark
strict: true
use_directory_urls: false # so that the site also works from a folder, without a server
hooks: [docs/site/hooks.py]

theme:
  name: material
  custom_dir: docs/site/theme
  font: false # the theme's fonts come from another server
  palette: {primary: blue grey, accent: blue}
  icon: {logo: material/waves}
extra_css: [manual.css]

markdown_extensions:
  - toc: {permalink: true, toc_depth: 3}
  - pymdownx.escapeall
  - pymdownx.highlight
  - pymdownx.superfences

# In the order of docs/README.md. The hooks put files from outside docs/ under repository/.
nav:
  - Overview: README.md
  - Start:
      - start/why.md
      - start/requirements.md
      - start/install.md
      - start/tutorial.md
      - start/concepts.md
  - Guides:
      - guides/kvm.md
      - guides/separate-hosts.md
      - guides/drills.md
      - guides/connect-sites.md
      - guides/slow-link.md
      - guides/planned-failover.md
      - guides/schedules.md
      - guides/freeze.md
      - guides/backup.md
      - guides/open-a-backup.md
      - guides/go-back-in-time.md
      - guides/images.md
      - guides/encrypt.md
      - guides/cluster.md
      - guides/kubernetes.md
      - guides/kubernetes-failover.md
      - guides/docker.md
      - guides/block-devices.md
      - guides/go-programs.md
      - guides/own-nats.md
      - Coming from other tools:
          - guides/from/drbd.md
          - guides/from/rbd-mirror.md
          - guides/from/cephfs-mirror.md
          - guides/from/zfs-send.md
          - guides/from/virsh-blockcommit.md
  - Emergencies:
      - emergencies/site-lost.md
      - emergencies/fail-back.md
      - emergencies/split-brain.md
      - emergencies/node-lost.md
      - emergencies/disk.md
      - emergencies/does-not-start.md
      - emergencies/messages.md
  - Operate:
      - operate/notifications.md
      - operate/monitoring.md
      - operate/capacity.md
      - operate/sites.md
      - operate/upgrades.md
      - operate/security.md
      - operate/access.md
  - Reference:
      - reference/commands.md
      - reference/settings.md
      - reference/configuration.md
      - reference/limits.md
      - reference/formats.md
      - reference/conditions.md
      - reference/metrics.md
      - reference/events.md
      - reference/images.md
      - reference/jobs.md
      - reference/integrity.md
      - reference/salvage.md
      - reference/mirroring.md
      - reference/failover.md
      - reference/plans.md
      - reference/drills.md
      - reference/clusters.md
      - reference/schedules.md
      - reference/freezing.md
      - reference/backups.md
      - reference/continuous-backup.md
      - reference/served-backups.md
      - reference/history.md
      - reference/retention.md
      - reference/gateways.md
      - reference/hypervisors.md
      - reference/guests.md
      - reference/definitions.md
      - reference/paused-guests.md
      - reference/devices.md
      - reference/volumes.md
  - Internals:
      - internals/guarantees.md
      - internals/architecture.md
      - internals/adr/README.md
      - internals/nats.md
      - internals/performance.md
      - internals/ci.md
      - internals/releasing.md
      - repository/CONTRIBUTING.md
  - repository/CHANGELOG.md
  - moved.md
