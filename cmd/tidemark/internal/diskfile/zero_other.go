//go:build !linux

package diskfile

import "os"

func punchHole(*os.File, uint64, uint64) bool { return false }
