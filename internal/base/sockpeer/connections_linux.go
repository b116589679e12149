package sockpeer

import (
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"
)

// Connection is one end of an established TCP connection.
type Connection struct {
	Local, Remote netip.AddrPort
	Inode         uint64
	Peer          *Socket // nil if the other end is on another machine or in another network namespace
}

// Connections lists the established TCP connections in the network namespace of a process, whichever process has them.
func Connections(pid int) ([]Connection, error) {
	all, err := list(fmt.Sprint("/proc/", pid))
	if err != nil {
		return nil, err
	}
	byAddresses := map[[2]netip.AddrPort]*Socket{}
	for _, s := range all {
		byAddresses[[2]netip.AddrPort{s.local, s.remote}] = &s
	}
	var established []Connection
	for _, s := range all {
		peer := byAddresses[[2]netip.AddrPort{s.remote, s.local}]
		isEnding := peer != nil && !peer.open()
		if s.state == unix.BPF_TCP_ESTABLISHED && !isEnding {
			established = append(established, Connection{Local: s.local, Remote: s.remote, Inode: s.Inode, Peer: peer})
		}
	}
	return established, nil
}
