# The .deb and the .rpm. deploy/release/build sets the variables and fills $STAGE.
name: tidemark
arch: ${ARCH}
version: ${VERSION}
version_schema: none
release: "1"
section: admin
maintainer: ${MAINTAINER}
license: Apache-2.0
description: |-
  NBD server that mirrors disk images to other sites
  Tidemark appends each write to a journal on NATS JetStream. Other sites
  replay the journal and keep crash-consistent replicas that can take over.
recommends: [ca-certificates]
rpm:
  buildhost: localhost # the real name would make builds differ
scripts:
  preinstall: deploy/release/preinstall
  postinstall: deploy/release/postinstall
  preremove: deploy/release/preremove
  postremove: deploy/release/postremove

# The package owns nothing under /var/lib, so its removal cannot delete a site's data.
contents:
  - {expand: true, src: "${STAGE}/${ARCH}/tidemark", dst: /usr/bin/tidemark}
  - {type: dir, dst: /usr/libexec/tidemark}
  - {expand: true, src: "${STAGE}/${ARCH}/nats-server", dst: /usr/libexec/tidemark/nats-server}
  - {expand: true, src: "${STAGE}/units", dst: /usr/lib/systemd/system, type: tree}
  - {expand: true, src: "${STAGE}/doc/deploy/systemd/tidemark.sysusers", dst: /usr/lib/sysusers.d/tidemark.conf}
  - {expand: true, src: "${STAGE}/doc/deploy/udev/59-tidemark.rules", dst: /usr/lib/udev/rules.d/}
  - {expand: true, src: "${STAGE}/doc/deploy/libvirt/tidemark-kvm-setup", dst: /usr/bin/, file_info: {mode: 0755}}
  # Not loaded by the package: only a hypervisor needs it.
  - {src: internal/guest/selinux/tidemark.cil, dst: /usr/share/selinux/packages/tidemark.cil, file_info: {mode: 0644}}
  # No configuration file: it must leave with the program, and libvirt would also run a saved copy beside it.
  - {expand: true, src: "${STAGE}/doc/deploy/libvirt/qemu-hook", dst: /etc/libvirt/hooks/qemu.d/tidemark, file_info: {mode: 0755}}

  # The example users stay out of /etc: each site creates its own keys.
  - {expand: true, src: "${STAGE}/doc/deploy/systemd/tidemark.env", dst: /etc/tidemark/, type: config|noreplace}
  - {expand: true, src: "${STAGE}/doc/deploy/nats/nats-server.*", dst: /etc/tidemark/nats/, type: config|noreplace}
  - {expand: true, src: "${STAGE}/doc/deploy/nats/listen*.conf", dst: /etc/tidemark/nats/, type: config|noreplace}
  - {expand: true, src: "${STAGE}/doc/deploy/freeze.d/*", dst: /etc/tidemark/freeze.d/, type: config|noreplace, file_info: {mode: 0755}}
  - {expand: true, src: "${STAGE}/doc/deploy/needrestart/tidemark.conf", dst: /etc/needrestart/conf.d/, type: config|noreplace}

  - {expand: true, src: "${STAGE}/doc", dst: /usr/share/doc/tidemark, type: tree}
  - {expand: true, src: "${STAGE}/man/*.1.gz", dst: /usr/share/man/man1/}
  - {expand: true, src: "${STAGE}/completions/tidemark.bash", dst: /usr/share/bash-completion/completions/tidemark}
  - {expand: true, src: "${STAGE}/completions/tidemark.fish", dst: /usr/share/fish/vendor_completions.d/}
  - {expand: true, src: "${STAGE}/completions/tidemark.zsh", dst: /usr/share/zsh/vendor-completions/_tidemark, packager: deb}
  - {expand: true, src: "${STAGE}/completions/tidemark.zsh", dst: /usr/share/zsh/site-functions/_tidemark, packager: rpm}
