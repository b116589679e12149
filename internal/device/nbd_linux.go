package device

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"

	"github.com/mdlayher/genetlink"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"tidemark/internal/nbd/wire"
)

// The commands, attributes and flags of linux/nbd-netlink.h and linux/nbd.h.
const (
	nbdConnect     = 1
	nbdDisconnect  = 2
	nbdReconfigure = 3

	nbdIndex       = 1
	nbdSize        = 2
	nbdBlockSize   = 3
	nbdTimeout     = 4
	nbdServerFlags = 5
	nbdClientFlags = 6
	nbdSockets     = 7
	nbdBackend     = 10
	nbdSocketItem  = 1
	nbdSocketFD    = 1

	nbdDisconnectOnClose = 1 << 1

	nbdPrefix = "/dev/nbd"
)

var errNoNBD = errors.New("the module nbd is not loaded, or this is not the host's network namespace")

// loadNBD loads the kernel module nbd, and reports whether that has succeeded. Only newer kernels load the module by
// themselves when a program asks for the NBD client. loadNBD runs the same modprobe program as the kernel would, and so
// obeys an administrator's blacklist.
func loadNBD() bool {
	modprobe, err := os.ReadFile("/proc/sys/kernel/modprobe")
	return err == nil && exec.Command(strings.TrimSpace(string(modprobe)), "-q", "-b", "nbd").Run() == nil
}

// commandNBD sends a netlink command to the kernel's NBD client. fill adds the command's attributes. Only nbdConnect
// has a reply, whose encoded attributes commandNBD returns.
func commandNBD(command uint8, fill func(*netlink.AttributeEncoder)) (reply []byte, _ error) {
	conn, err := genetlink.Dial(nil)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errNoNBD, err)
	}
	defer conn.Close()
	family, err := conn.GetFamily("nbd")
	if err != nil && command == nbdConnect && loadNBD() {
		family, err = conn.GetFamily("nbd")
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errNoNBD, err)
	}
	attributes := netlink.NewAttributeEncoder()
	fill(attributes)
	data, err := attributes.Encode()
	if err != nil {
		return nil, err
	}
	message := genetlink.Message{Header: genetlink.Header{Command: command, Version: family.Version}, Data: data}
	if command != nbdConnect { // only that command has a reply of its own
		_, err = conn.Execute(message, family.ID, netlink.Request|netlink.Acknowledge)
		return nil, err
	}
	replies, err := conn.Execute(message, family.ID, netlink.Request)
	if err != nil || len(replies) == 0 {
		return nil, err
	}
	return replies[0].Data, nil
}

// commandDevice sends a command about an existing device.
func commandDevice(path string, command uint8, fill func(*netlink.AttributeEncoder)) error {
	index, err := strconv.ParseUint(strings.TrimPrefix(path, nbdPrefix), 10, 32)
	if err == nil {
		_, err = commandNBD(command, func(a *netlink.AttributeEncoder) {
			a.Uint32(nbdIndex, uint32(index))
			fill(a)
		})
	}
	if err != nil {
		return fmt.Errorf("configure %s: %w", path, err)
	}
	return nil
}

// reconfigureNBD changes one setting of a device. The kernel refuses that if the device has another id.
func reconfigureNBD(path, id string, attribute uint16, value uint64) error {
	return commandDevice(path, nbdReconfigure, func(a *netlink.AttributeEncoder) {
		a.String(nbdBackend, id)
		a.Uint64(attribute, value)
	})
}

func disconnectNBD(path string) error {
	return commandDevice(path, nbdDisconnect, func(*netlink.AttributeEncoder) {})
}

func disconnectNBDAtLastClose(path, id string, disconnect bool) error {
	if disconnect {
		return reconfigureNBD(path, id, nbdClientFlags, nbdDisconnectOnClose)
	}
	return reconfigureNBD(path, id, nbdClientFlags, 0)
}

// attachNBD creates the block device that r describes, with the kernel's NBD client. The kernel gets a socket to this
// process, which relays the requests to the gateway. So the kernel does not notice when the connection to the gateway
// breaks.
func attachNBD(r *record, toGateway *relay) (*kernelEnd, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	ours := os.NewFile(uintptr(pair[0]), "nbd")
	kernels := os.NewFile(uintptr(pair[1]), "nbd")
	defer ours.Close()
	defer kernels.Close()
	conn, err := net.FileConn(ours)
	if err != nil {
		return nil, err
	}
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		serveKernel(conn, toGateway)
	}()

	path, err := connectNBD(r, pair[1])
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	id := r.ID
	if !hasID(path, NBD, id) {
		tooOld := errors.New("the kernel's NBD client does not show which image a device has: it needs Linux 5.14")
		err = errors.Join(tooOld, disconnectNBD(path))
		return nil, errors.Join(err, conn.Close())
	}
	resize := func(size uint64) error { return reconfigureNBD(path, id, nbdSize, size) }
	return &kernelEnd{path: path, resize: resize, gone: gone}, nil
}

// connectNBD has the kernel set up an unused NBD device that sends its requests to socket, and returns the device's
// path.
func connectNBD(r *record, socket int) (string, error) {
	flags := uint64(wire.FlagHasFlags | wire.FlagSendFlush | wire.FlagSendFUA | wire.FlagSendTrim | wire.FlagSendWriteZeroes)
	if r.ReadOnly {
		flags = wire.FlagHasFlags | wire.FlagReadOnly
	}
	reply, err := commandNBD(nbdConnect, func(a *netlink.AttributeEncoder) {
		a.Uint64(nbdSize, r.Size)
		a.Uint64(nbdBlockSize, sectorBytes)
		a.Uint64(nbdServerFlags, flags)
		a.Uint64(nbdTimeout, 0) // no timeout: requests wait for however long the gateway is away
		a.String(nbdBackend, r.ID)
		a.Nested(nbdSockets, func(a *netlink.AttributeEncoder) error {
			a.Nested(nbdSocketItem, func(a *netlink.AttributeEncoder) error {
				a.Uint32(nbdSocketFD, uint32(socket))
				return nil
			})
			return nil
		})
	})
	if err != nil {
		return "", err
	}
	attributes, err := netlink.NewAttributeDecoder(reply)
	for err == nil && attributes.Next() {
		if attributes.Type() == nbdIndex {
			return fmt.Sprint(nbdPrefix, attributes.Uint32()), attributes.Err()
		}
	}
	return "", errors.Join(errors.New("the kernel has not named the NBD device"), err)
}

// serveKernel reads the kernel's NBD requests from conn, passes them to the gateway, and writes the replies back, until
// the kernel disconnects. It needs no limit on pending requests, because the device's queue in the kernel bounds them.
func serveKernel(conn net.Conn, toGateway *relay) {
	defer conn.Close()
	var replying sync.Mutex
	requests := bufio.NewReaderSize(conn, readBufferBytes)
	header := make([]byte, wire.RequestSize)
	for {
		if _, err := io.ReadFull(requests, header); err != nil {
			return
		}
		asked, ok := wire.ParseRequest(header)
		if !ok || asked.Command == wire.CmdDisconnect {
			return
		}

		size := wire.SimpleSize // the reply's header precedes the data
		if asked.Command == wire.CmdRead || asked.Command == wire.CmdWrite {
			size += int(min(asked.Length, wire.PayloadDefault)) // which is the kernel's limit too
		}
		buffer := toGateway.buffer(size)
		reply := (*buffer)[:size]
		done := func(errno wire.Errno) {
			replyHeader := wire.AppendSimple(reply[:0], errno, asked.Cookie) // this fills in the start of reply
			if asked.Command != wire.CmdRead || errno != 0 {                 // only a read that has succeeded returns data
				reply = replyHeader
			}
			replying.Lock()
			defer replying.Unlock()
			_, _ = conn.Write(reply) // if the socket is broken, the next read of a request fails too
			toGateway.buffers.Put(buffer)
		}

		r := &request{Request: asked, data: reply[wire.SimpleSize:], done: done}
		if asked.Command == wire.CmdWrite {
			if _, err := io.ReadFull(requests, r.data); err != nil {
				return
			}
		}
		toGateway.submit(r)
	}
}
