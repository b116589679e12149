package device

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"tidemark/internal/base/fault"
)

const (
	sectorBytes = 512
	// closeTimeout is how long an unmap waits for other processes to close the device. udev opens it after each change.
	closeTimeout = 2 * time.Second
)

// kernelEnd is a helper's side of its block device.
type kernelEnd struct {
	path   string
	resize func(size uint64) error
	gone   <-chan struct{} // closed when the kernel has removed the device
}

// attributeFile returns a device's file in sysfs.
func attributeFile(path, name string) string {
	return filepath.Join("/sys/block", filepath.Base(path), name)
}

// idAttribute returns the attribute of a device that contains the id of its record.
func idAttribute(driver Driver) string {
	if driver == NBD {
		return "backend"
	}
	return "loop/backing_file"
}

func hasID(path string, driver Driver, id string) bool {
	text, _ := os.ReadFile(attributeFile(path, idAttribute(driver))) // an unused device lacks it
	return strings.Contains(string(text), id)
}

// hasDevice reports whether the record's path is still its device.
func (r *record) hasDevice() bool { return r.Path != "" && hasID(r.Path, r.Driver, r.ID) }

// findDevice searches the kernel's block devices for the one that carries a record's id, and returns its path and
// driver. Both are empty if there is no such device.
func findDevice(id string) (path string, _ Driver) {
	entries, _ := os.ReadDir("/sys/block") // without it, no device was made
	for _, e := range entries {
		for _, driver := range []Driver{NBD, FUSE} {
			if path := "/dev/" + e.Name(); hasID(path, driver, id) {
				return path, driver
			}
		}
	}
	return "", ""
}

// removeDevice has the kernel remove the record's block device. It fails with busy if the device is in use.
//
// Only the kernel knows all users of a device, such as those in other containers. So removeDevice tells the kernel to
// remove the device when its last user closes it. If the device has not gone within closeTimeout, removeDevice cancels
// that order.
func (r *record) removeDevice(ctx context.Context) error {
	errInUse := fault.New(fault.Busy, "%s (%s) is in use: unmount it, and end the programs that have it open", r.Path, r.Image)
	isGone := func() bool { return !r.hasDevice() }

	if r.Driver == NBD && r.State == Dead && !isGone() {
		// The device's helper process has ended. Without a disconnect, the requests that the helper had received would wait
		// forever, and so would an unmount.
		if err := disconnectNBD(r.Path); err != nil {
			return err
		}
		if !poll(ctx, closeTimeout, isGone) {
			return errInUse
		}
		return nil
	}

	err := r.removeAtLastClose(unix.O_EXCL, true) // O_EXCL fails if the device is mounted
	if err == nil && !poll(ctx, closeTimeout, isGone) {
		err = errors.Join(errInUse, r.removeAtLastClose(0, false)) // cancel the order
	}
	switch {
	case isGone():
		return nil
	case errors.Is(err, unix.EBUSY):
		return errInUse
	}
	return explain(err)
}

// removeAtLastClose sets whether the kernel removes the record's block device when its last user closes it. To do so,
// it opens the device, with flags as additional flags of open(2). It does nothing if the device is gone.
func (r *record) removeAtLastClose(flags int, remove bool) error {
	if !r.hasDevice() {
		return nil
	}
	fd, err := unix.Open(r.Path, unix.O_RDONLY|unix.O_CLOEXEC|flags, 0)
	if err != nil {
		return fmt.Errorf("open %s: %w", r.Path, err)
	}
	defer unix.Close(fd)
	switch {
	case !r.hasDevice(): // checked again, because only while the device is open can no other device take its number
		return nil
	case r.Driver == NBD:
		return disconnectNBDAtLastClose(r.Path, r.ID, remove)
	case remove:
		return unix.IoctlSetInt(fd, unix.LOOP_CLR_FD, 0)
	}
	return unix.IoctlLoopSetStatus64(fd, &unix.LoopInfo64{}) // this clears the flag that LOOP_CLR_FD has set
}
