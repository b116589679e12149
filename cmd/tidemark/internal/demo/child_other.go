//go:build !linux

package demo

import "syscall"

// childAttributes puts a child into its own process group, so that a terminal's interrupt reaches only this process.
func childAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }
