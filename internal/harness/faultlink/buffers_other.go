//go:build !linux

package faultlink

import "syscall"

// shrinkBuffers is implemented only for Linux. Elsewhere a sender's kernel may accept more at once.
func shrinkBuffers(string, string, syscall.RawConn) error { return nil }
