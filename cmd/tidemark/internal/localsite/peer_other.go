//go:build !linux

package localsite

import (
	"errors"
	"net"
)

const supported = false

func peerUser(net.Conn) (uint32, error) { return 0, errors.ErrUnsupported }
