//go:build !linux || race

package sockio

import "syscall"

// Only these ordinary calls tell the race detector that a read follows the write whose data it returns.

func read(fd uintptr, p []byte) (int, error) { return syscall.Read(int(fd), p) }

func write(fd uintptr, pieces [][]byte) int { return writeFirst(fd, pieces) }
