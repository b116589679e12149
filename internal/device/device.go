package device

import (
	"context"

	"tidemark/internal/proto/deviceproto"
)

// Mapper maps images to block devices of one host. [Host] does so itself, and [Remote] asks the process that runs
// [Serve]. Its methods may be called concurrently, also from several processes. Errors carry fault codes.
type Mapper interface {
	// Map returns an image's device, once that is usable. If the image is mapped in the same mode and through the same
	// gateway, it returns that device, also if its state is [Failed] or [Dead]. In another mode it fails with exists.
	//
	// It fails with not_found if there is no such image, with read_only if it cannot be written, and with a [*HeldError]
	// if it has another writer. If the gateway has recorded that the image may have lost acknowledged writes, Map fails with
	// version_mismatch, and a message that names `client clear`. If ctx ends, the device may still appear.
	Map(ctx context.Context, req Request) (Device, error)
	// Unmap flushes and removes a device, and gives up the right to write. name is the image, the device's path or its
	// link. It fails with not_found if that is not mapped, and with busy if the device is mounted or open.
	Unmap(ctx context.Context, name string) error
	// List returns the devices, sorted by image. It needs no gateway.
	List(ctx context.Context) ([]Device, error)
}

// Request says what to map.
type Request struct {
	Image    string `json:"image"` // POOL/DIR/IMAGE, or POOL/DIR/IMAGE@SNAPSHOT, which is always read-only
	ReadOnly bool   `json:"read_only,omitempty"`
	// Wanted is the image that the name must mean. Map fails with exists if another is mapped under the name, and with
	// split_brain if the gateway finds another.
	Wanted deviceproto.Wanted `json:"wanted,omitzero"`
	// Additional asks for a new device even if the image has one. The gateway refuses a second writer, unless the image is
	// shared.
	Additional bool `json:"additional,omitempty"`
	// Unattended says that a program unmaps the device and maps the image again, whatever errors the device has returned.
	// Perhaps only an unmount has seen those errors. So the unmap does not clear the gateway's record of lost writes, which
	// stays until an operator clears it.
	Unattended bool `json:"unattended,omitempty"`
}

// Device is a mapped image.
type Device struct {
	Image    string `json:"image"`
	UUID     string `json:"uuid,omitempty"`     // of the image, whatever its name is now
	Path     string `json:"device"`             // such as /dev/nbd0 or /dev/loop3; empty if a dead device is gone
	Link     string `json:"link"`               // a symbolic link to Path, which is the same for each map of the image
	NewName  string `json:"new_name,omitempty"` // set if the image was renamed since it was mapped
	Size     uint64 `json:"size"`               // bytes, as the kernel has it; it follows the image's within about a second
	ReadOnly bool   `json:"read_only"`
	State    State  `json:"state"`
	Reason   string `json:"reason,omitempty"` // why the state is not [Connected]
	Driver   Driver `json:"driver"`
	Gateway  string `json:"gateway"` // its socket
	PID      int    `json:"pid"`     // of the helper, the process that serves the device
}

// State is the condition of a device.
type State string

// The states. A device that is failed or dead returns EIO until it is unmapped.
const (
	Connected State = "connected"
	Waiting   State = "waiting" // for its gateway; requests pause
	Failed    State = "failed"  // the image is not as the device left it, or may not be
	Dead      State = "dead"    // its helper has ended
)

// Driver is the way in which the kernel reaches a helper.
type Driver string

// The drivers.
const (
	NBD  Driver = "nbd"  // the kernel's NBD client
	FUSE Driver = "fuse" // a loop device on a FUSE file
)

// HeldError is the refusal of a writable map because the image has another writer. Its fault code is busy.
type HeldError struct {
	Message string `json:"message"`
	// Client and Name are the writer's id and name, as in `tidemark client list`. A gateway's name is its --name. Both are
	// empty if the writer is connected directly to the owner's NBD server.
	Client string `json:"client,omitempty"`
	Name   string `json:"name,omitempty"`
}

// Error names the image and its writer.
func (e *HeldError) Error() string { return e.Message }
