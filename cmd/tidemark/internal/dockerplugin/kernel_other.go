//go:build !linux

package dockerplugin

import "net"

func kernelRefuses(_, _ string) bool { return false }

func peerProcess(net.Conn) int { return 0 }
