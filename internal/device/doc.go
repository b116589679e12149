// Package device maps images to block devices of this host.
//
//	file system ─► /dev/nbdN  ─► socket pair ─┐
//	                                          ├─► helper: relay ─► gateway's socket ─► owner
//	file system ─► /dev/loopN ─► FUSE file ───┘
//
// Each device has a helper, a process that holds the kernel's end. Its relay passes requests to the gateway, and resends
// the unanswered ones after it has reconnected. The gateway decides whether a device may continue (package deviceproto).
// A helper stores no data, and takes no commands.
//
// A device pauses while its gateway is away, so [Host.ShutDown] ends all devices before a host stops its gateway for good.
//
// # State
//
// The state folder of a [Host] has these files:
//
//	lock        one byte for each image, locked while that is being mapped or unmapped
//	ID.json     a device's record; its helper keeps it current
//	ID.log      the helper's log, which is locked for as long as the helper runs
//	udev/NAME   the link of /dev/NAME, for the udev rule
//
// The kernel has the ID too, in the name of the loop device's file or as the NBD device's backend. Nothing is done to a
// device without checking that, because the kernel reuses the numbers of devices.
//
// # When a step fails
//
// Map writes the record, and starts the helper. The helper inherits the image's lock. It gets the mapping from the
// gateway, creates the device and its link, and only then reports and unlocks. So if Map's process is killed, the next
// caller finds either a whole device or a record without one, which it removes.
//
// Unmap has the kernel remove the device, which ends the helper. It then ends the mapping at the gateway, and removes the
// record. It takes the same steps if the helper is dead, and they can be repeated.
package device
