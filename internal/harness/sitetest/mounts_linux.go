package sitetest

import (
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

const hiddenMountsVariable = "TIDEMARK_TEST_HIDDEN_MOUNTS"

// HideMounts starts the test program again in a mount namespace of its own. A TestMain calls it first, if its tests unmount
// devices. Other packages' tests and the simulator make namespaces at any time. Each gets a copy of all mounts that it can
// see, and such a copy keeps the device in use.
func HideMounts() {
	if os.Getenv(hiddenMountsVariable) != "" {
		return
	}
	runtime.LockOSThread() // only this thread enters the namespace
	defer runtime.UnlockOSThread()
	if unix.Unshare(unix.CLONE_NEWNS) != nil {
		return // then the tests may not mount either
	}
	program, err := os.Executable()
	if err == nil {
		err = unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, "")
	}
	if err == nil {
		err = unix.Exec(program, os.Args, append(os.Environ(), hiddenMountsVariable+"=1"))
	}
	panic(err)
}
