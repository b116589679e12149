package device

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// loopTriesMax bounds how often another process may take the free loop device first.
const loopTriesMax = 1000

// attachLoop attaches the file with the given descriptor to an unused loop device, and returns the device's path. It
// tries again if the device that it has found is taken or removed before it can be configured.
func attachLoop(file int) (path string, err error) {
	control, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		return "", err
	}
	defer control.Close()
	config := &unix.LoopConfig{Fd: uint32(file), Size: sectorBytes, Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_DIRECT_IO}}
	for range loopTriesMax {
		var number int
		if number, err = unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE); err != nil {
			break
		}
		path = fmt.Sprint("/dev/loop", number)
		err = controlLoop(path, unix.O_RDWR, func(fd int) error { return unix.IoctlLoopConfigure(fd, config) })
		if !errors.Is(err, unix.EBUSY) && !errors.Is(err, unix.ENXIO) {
			break
		}
	}
	return path, err
}

func controlLoop(path string, access int, control func(fd int) error) error {
	loop, err := os.OpenFile(path, access, 0)
	if err != nil {
		return err
	}
	return errors.Join(control(int(loop.Fd())), loop.Close())
}

// resizeLoop gives a loop device the size of its file.
func resizeLoop(path string) error {
	return controlLoop(path, unix.O_RDONLY, func(fd int) error { return unix.IoctlSetInt(fd, unix.LOOP_SET_CAPACITY, 0) })
}
