package sockpeer

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/mdlayher/netlink"
	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// The reasons why the other end of a TCP connection has no known user.
var (
	ErrElsewhere = errors.New("it is on another machine or in another network namespace")
	ErrClosed    = errors.New("it has closed the connection")
	ErrUnmapped  = errors.New("its user is not mapped into this user namespace")
)

// Socket is one end of a TCP connection on this machine.
type Socket struct {
	User  uint32 // its creator
	Inode uint64 // as in the links of /proc/PID/fd; zero once no process has it open
	// Cgroup is the id of its creator's control group of version 2, or zero if the kernel does not tell.
	Cgroup uint64

	local, remote netip.AddrPort
	state         uint8
}

// OfTCP returns the socket at the other end of a TCP connection.
func OfTCP(conn net.Conn) (Socket, error) {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return Socket{}, errors.ErrUnsupported
	}
	own, other := addressOf(tcp.LocalAddr()), addressOf(tcp.RemoteAddr())
	s, err := query(other, own)
	if err != nil && !kernelAnswers(own, other) && connected(tcp) {
		s, err = search(other, own)
	}
	switch {
	case !connected(tcp): // after a reset, another user's connection can have the same addresses
		return Socket{}, ErrClosed
	case err != nil:
		return Socket{}, err
	case !s.open(): // the kernel shows root as the user of a closed socket
		return Socket{}, ErrClosed
	case Unmapped(s.User):
		return Socket{}, ErrUnmapped
	}
	return s, nil
}

// open reports whether a process has the socket, and can still receive from it.
func (s Socket) open() bool {
	return s.Inode != 0 && slices.Contains([]uint8{unix.BPF_TCP_ESTABLISHED, unix.BPF_TCP_FIN_WAIT1, unix.BPF_TCP_FIN_WAIT2}, s.state)
}

// overflowUser is what the kernel shows for a user that the reader's user namespace does not map.
const overflowUser = 65534

// Unmapped reports whether a user id from the kernel may stand for any user outside this process's user namespace.
func Unmapped(user uint32) bool {
	if user != overflowUser {
		return false
	}
	ranges, err := os.ReadFile("/proc/self/uid_map")
	if errors.Is(err, os.ErrNotExist) { // a kernel without user namespaces
		return false
	}
	return !slices.Equal(strings.Fields(string(ranges)), []string{"0", "0", "4294967295"})
}

func addressOf(a net.Addr) netip.AddrPort {
	tcp, _ := a.(*net.TCPAddr)
	return addressAt(tcp.IP, uint16(tcp.Port))
}

// addressAt returns the same address for an IPv4 socket and for an IPv6 socket that speaks IPv4.
func addressAt(ip net.IP, port uint16) netip.AddrPort {
	address, _ := netip.AddrFromSlice(ip)
	return netip.AddrPortFrom(address.Unmap(), port)
}

// connected reports whether a connection still occupies its pair of addresses.
func connected(conn *net.TCPConn) bool {
	raw, err := conn.SyscallConn()
	if err != nil {
		return false
	}
	var peerErr error
	err = raw.Control(func(fd uintptr) { _, peerErr = syscall.Getpeername(int(fd)) })
	return err == nil && peerErr == nil
}

// kernelAnswers reports whether [query] finds a socket that is known to exist. It does not if the module tcp_diag is
// missing, as after an upgrade of the kernel, or if the process may not use netlink.
func kernelAnswers(local, remote netip.AddrPort) bool {
	_, err := query(local, remote)
	return err == nil
}

// socketID is struct inet_diag_sockid of sock_diag(7). Ports and addresses are in the network's byte order.
type socketID struct {
	LocalPort, RemotePort [2]byte
	Local, Remote         [16]byte
	Interface             uint32
	Cookie                uint64
}

// diagRequest is struct inet_diag_req_v2.
type diagRequest struct {
	Family, Protocol, _, _ uint8
	States                 uint32
	ID                     socketID
}

// diagReply is struct inet_diag_msg.
type diagReply struct {
	Family, State, _, _ uint8
	ID                  socketID
	_                   [3]uint32
	User, Inode         uint32
}

// query asks the kernel for the socket with these addresses. Its cost does not depend on the number of sockets.
func query(local, remote netip.AddrPort) (Socket, error) {
	const allStates, noCookie = 1<<32 - 1, 1<<64 - 1
	request := diagRequest{Family: unix.AF_INET6, Protocol: unix.IPPROTO_TCP, States: allStates, ID: socketID{Cookie: noCookie}}
	if local.Addr().Is4() {
		request.Family = unix.AF_INET
	}
	binary.BigEndian.PutUint16(request.ID.LocalPort[:], local.Port())
	binary.BigEndian.PutUint16(request.ID.RemotePort[:], remote.Port())
	copy(request.ID.Local[:], local.Addr().AsSlice())
	copy(request.ID.Remote[:], remote.Addr().AsSlice())
	data, _ := binary.Append(nil, binary.NativeEndian, request) // it has a fixed size

	kernel, err := netlink.Dial(unix.NETLINK_SOCK_DIAG, nil)
	if err != nil {
		return Socket{}, err
	}
	defer kernel.Close()
	answers, err := kernel.Execute(netlink.Message{Header: netlink.Header{Type: unix.SOCK_DIAG_BY_FAMILY, Flags: netlink.Request}, Data: data})
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return Socket{}, err
	}
	for _, answer := range answers {
		var reply diagReply
		if _, err := binary.Decode(answer.Data, binary.NativeEndian, &reply); err != nil {
			return Socket{}, err
		}
		// If there is no such connection, the kernel answers with a listener at the local address.
		if s := reply.socket(); s.local == local && s.remote == remote {
			s.Cgroup = cgroupIn(answer.Data[binary.Size(reply):])
			return s, nil
		}
	}
	return Socket{}, ErrElsewhere
}

// cgroupIn returns the id of the control group among the attributes of a [diagReply]. Linux has sent it since 5.8.
func cgroupIn(attributes []byte) uint64 {
	const cgroupID = 21 // INET_DIAG_CGROUP_ID
	decoder, err := netlink.NewAttributeDecoder(attributes)
	for err == nil && decoder.Next() {
		if decoder.Type() == cgroupID {
			return decoder.Uint64()
		}
	}
	return 0
}

func (r diagReply) socket() Socket {
	size := net.IPv6len
	if r.Family == unix.AF_INET {
		size = net.IPv4len
	}
	return Socket{
		User: r.User, Inode: uint64(r.Inode), state: r.State,
		local:  addressAt(r.ID.Local[:size], binary.BigEndian.Uint16(r.ID.LocalPort[:])),
		remote: addressAt(r.ID.Remote[:size], binary.BigEndian.Uint16(r.ID.RemotePort[:])),
	}
}

// search is like [query], but reads the list of all sockets, which every kernel has.
func search(local, remote netip.AddrPort) (Socket, error) {
	all, err := list("/proc/self")
	if err != nil {
		return Socket{}, err
	}
	for _, s := range all {
		if s.local == local && s.remote == remote {
			return s, nil
		}
	}
	return Socket{}, ErrElsewhere
}

// list returns the TCP sockets in the network namespace of the process that has this folder in /proc.
func list(process string) (all []Socket, _ error) {
	folder, err := procfs.NewFS(process)
	if err != nil {
		return nil, err
	}
	for _, read := range []func() (procfs.NetTCP, error){folder.NetTCP, folder.NetTCP6} { //nolint:staticcheck // netlink may be missing
		lines, err := read()
		if err != nil && !errors.Is(err, os.ErrNotExist) { // a kernel may lack IPv6
			return nil, fmt.Errorf("list the sockets: %w", err)
		}
		for _, l := range lines {
			all = append(all, Socket{
				User: uint32(l.UID), Inode: l.Inode, state: uint8(l.St),
				local: addressAt(l.LocalAddr, uint16(l.LocalPort)), remote: addressAt(l.RemAddr, uint16(l.RemPort)),
			})
		}
	}
	return all, nil
}
