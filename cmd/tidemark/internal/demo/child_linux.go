package demo

import "syscall"

// childAttributes puts a child into its own process group, so that a terminal's interrupt reaches only this process.
// The kernel kills the child if this process dies.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
