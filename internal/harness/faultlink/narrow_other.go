//go:build !linux

package faultlink

import "syscall"

// narrow is known for Linux alone: elsewhere a sender's kernel may take more at once.
func narrow(string, string, syscall.RawConn) error { return nil }
