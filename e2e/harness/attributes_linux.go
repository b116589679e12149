package harness

import (
	"syscall"
)

// ChildAttributes lets the kernel kill a child should the test binary be killed.
func ChildAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
