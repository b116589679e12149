// Package confine limits the qemu of each libvirt domain to that domain's disks (ADR 0070).
//
// All qemus of a host share one user, so an NBD server asks which domain the client's process belongs to. libvirt's status
// files have each domain's process and disks, but only root may read them. So root keeps a note of them that all users may
// read: in libvirt's hook, before each start of the gateway, and in the watcher. No step calls libvirt or a site.
//
// A process belongs to a domain if it is the domain's qemu, descends from it, or is in its control group.
//
// qemu opens its disks before any hook learns its process. For that moment, the process is taken from libvirt's pid file.
// qemu inherits that file open for writing, so the file no longer counts once root has noted the process.
//
// These files are in [Folder]:
//
//	domains            JSON: the note
//	UUID.grant.DIGEST  empty: the domain may open one more image, until it stops
package confine
