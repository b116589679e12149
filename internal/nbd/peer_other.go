//go:build !linux

package nbd

import "net"

func peerProcess(*net.UnixConn) int32 { return 0 }
