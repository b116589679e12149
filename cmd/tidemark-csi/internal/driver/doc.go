// Package driver serves the Container Storage Interface. It checks requests, translates them for package volume, and
// translates the errors back.
//
// It keeps no state: the site knows the volumes, and the kernel the devices and mounts. So a call that was killed is
// simply made again, and a restart of the driver goes unnoticed by the pods.
//
// # One node at a time
//
// The driver has no ControllerPublishVolume, so Kubernetes stages a volume wherever a pod wants it. What prevents a
// second mount is the right to write, which staging takes and which the site gives to one gateway. The site takes it from
// a gateway that is away. From one that is connected, only a [Fence] takes it.
//
// # Staging and publishing
//
// A file system is mounted once at the staging path, and bound from there to each pod's path. A raw block volume has
// nothing at its staging path, and its device file is bound to each pod's path. Such a bind neither keeps the device
// open nor, if it is read-only, prevents writes. So the driver never removes a device that is published, and maps the
// device itself read-only for a pod that may only read.
//
// Each new pod's volume is checked first. A stale one ([volume.ErrStale]) is refused while other pods have it, and is
// otherwise staged again.
//
// # Files
//
//	services    server.go controller.go snapshots.go node.go
//	effects     fence.go locks.go mounts*.go
//	decisions   requests.go mountable.go
package driver
