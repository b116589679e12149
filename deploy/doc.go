// Package deploy holds the files for running Tidemark on real machines: systemd units, a container, a compose file, the
// NATS server's configuration, dashboards, alert rules and a disk for libvirt. README.md names the page for each.
//
// The Go code here parses those files the way their real readers do, so that tests can run exactly the commands in
// them. None of it is part of the binary.
package deploy
