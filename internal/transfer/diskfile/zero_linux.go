package diskfile

import (
	"os"

	"golang.org/x/sys/unix"
)

// punchHole makes a range of a block device read as zeroes without writing them, and reports whether the device could.
func punchHole(f *os.File, off, length uint64) bool {
	return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, int64(off), int64(length)) == nil
}
