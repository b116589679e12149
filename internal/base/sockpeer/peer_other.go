//go:build !linux

package sockpeer

import (
	"errors"
	"net"
)

// Of fails on systems other than Linux.
func Of(net.Conn) (pid int, uid uint32, err error) { return 0, 0, errors.ErrUnsupported }
