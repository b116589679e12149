package device

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"os"
	"strconv"
	"sync/atomic"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"tidemark/internal/nbd/wire"
)

// The version, operations and notifications of linux/fuse.h.
const (
	fuseMajor, fuseMinor = 7, 31

	fuseLookup      = 1
	fuseForget      = 2
	fuseGetAttr     = 3
	fuseOpen        = 14
	fuseRead        = 15
	fuseWrite       = 16
	fuseStatFS      = 17
	fuseFsync       = 20
	fuseInit        = 26
	fuseInterrupt   = 36
	fuseBatchForget = 42
	fuseFallocate   = 43

	fuseNotifyInvalidate = 2
	fuseNotifyStore      = 4

	// The sizes of the headers of a request, of a write with its arguments, and of a reply.
	fuseInBytes, fuseWriteInBytes, fuseOutBytes = 40, 80, 16
)

const (
	// The file system is a folder with one file.
	fileNode = fuse.FUSE_ROOT_ID + 1
	// fuseRequestsMax is the depth of a loop device's queue.
	fuseRequestsMax = 128
	// fuseBytesMax bounds a read or a write. The gateway splits larger writes anyway.
	fuseBytesMax = 256 << 10
	// zeroBytesMax bounds the range of one NBD request without data.
	zeroBytesMax = 1 << 30
	// discardBytes is the granularity of discards. The loop device takes it from the file system's block size.
	discardBytes = 4 << 10
)

// imageFile is a FUSE file system that presents a relay as one file.
//
// It takes only its types from go-fuse. That package's server blocks a thread for each request, and the switches between
// threads would be a large part of the time of a small one.
type imageFile struct {
	kernel rawIO
	relay  *relay
	size   atomic.Uint64
}

// attachFUSE creates the block device that r describes, as a loop device on the only file of a private FUSE file
// system. A goroutine passes the reads and writes of that file to the gateway, until the kernel removes the device.
func attachFUSE(r *record, toGateway *relay) (*kernelEnd, error) {
	connection, root, err := mountFUSE()
	if err != nil {
		return nil, fmt.Errorf("mount a FUSE file system: %w", err)
	}
	defer unix.Close(root)

	kernel := os.NewFile(uintptr(connection), "/dev/fuse")
	f := &imageFile{kernel: newRawIO(kernel), relay: toGateway}
	f.size.Store(r.Size)
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		defer kernel.Close()
		f.serve()
	}()

	access := unix.O_RDWR
	if r.ReadOnly {
		access = unix.O_RDONLY // which makes the loop device read-only
	}
	file, err := unix.Openat(root, "tidemark-"+r.ID, access|unix.O_DIRECT|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open the FUSE file: %w", err)
	}
	defer unix.Close(file)
	path, err := attachLoop(file)
	if err != nil {
		return nil, fmt.Errorf("set up a loop device: %w", err)
	}
	resize := func(size uint64) error {
		if err := f.grow(size); err != nil {
			return err
		}
		return resizeLoop(path)
	}
	return &kernelEnd{path: path, resize: resize, gone: gone}, nil
}

// mountFUSE creates a FUSE file system, and returns the file descriptors of its connection to the kernel and of its
// root folder. The file system is not attached to any mount point, so no mount namespace can keep a copy of it, and it
// ends when its last open file is closed.
func mountFUSE() (connection, root int, err error) {
	system, err := unix.Fsopen("fuse", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return 0, 0, err
	}
	defer unix.Close(system)
	if connection, err = unix.Open("/dev/fuse", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0); err != nil {
		return 0, 0, fmt.Errorf("open /dev/fuse: %w", err)
	}

	options := map[string]int{"fd": connection, "user_id": os.Geteuid(), "group_id": os.Getegid(), "max_read": fuseBytesMax}
	for key, value := range options {
		err = cmp.Or(err, unix.FsconfigSetString(system, key, strconv.Itoa(value)))
	}
	// The kernel's own threads, and any user of the device, reach the file through the loop device.
	err = cmp.Or(err, unix.FsconfigSetFlag(system, "allow_other"), unix.FsconfigSetString(system, "rootmode", "40000"))
	if err == nil {
		err = unix.FsconfigCreate(system)
	}
	if err == nil {
		root, err = unix.Fsmount(system, unix.FSMOUNT_CLOEXEC, 0)
	}
	if err != nil {
		return 0, 0, errors.Join(err, unix.Close(connection))
	}
	return connection, root, nil
}

// serve executes the kernel's requests until the file system has ended.
func (f *imageFile) serve() {
	buffer := make([]byte, fuseWriteInBytes+fuseBytesMax)
	for {
		switch n, err := f.kernel.Read(buffer); {
		case err == nil:
			f.execute(buffer[:n])
		case !errors.Is(err, unix.ENOENT): // ENOENT only means that the kernel has withdrawn a request
			return
		}
	}
}

// execute starts to execute one FUSE request of the kernel. in is the request's message, whose layout is defined in
// linux/fuse.h. A request that goes to the gateway is answered later. The caller may reuse in as soon as execute
// returns.
func (f *imageFile) execute(in []byte) {
	order := binary.NativeEndian
	operation := order.Uint32(in[4:])
	id := order.Uint64(in[8:])
	node := order.Uint64(in[16:])
	args := in[fuseInBytes:]
	switch operation {
	case fuseRead, fuseWrite:
		offset := order.Uint64(args[8:])
		length := order.Uint32(args[16:])
		f.transfer(id, offset, length, in[fuseWriteInBytes:])
	case fuseFsync: // a loop device turns flushes into it, and follows each FUA write with one
		done := func(errno wire.Errno) { f.reply(id, statusOf(errno)) }
		f.relay.submit(&request{Command: wire.CmdFlush, done: done})
	case fuseFallocate:
		offset := order.Uint64(args[8:])
		length := order.Uint64(args[16:])
		mode := order.Uint32(args[24:])
		go func() { f.reply(id, f.zero(offset, length, mode)) }()
	case fuseInit:
		f.reply(id, 0, fuse.InitOut{
			Major: fuseMajor, Minor: fuseMinor, Flags: fuse.CAP_ASYNC_DIO | fuse.CAP_BIG_WRITES | fuse.CAP_MAX_PAGES,
			MaxBackground: fuseRequestsMax, CongestionThreshold: fuseRequestsMax,
			MaxWrite: fuseBytesMax, MaxPages: uint16(fuseBytesMax / os.Getpagesize()),
		})
	case fuseLookup: // the name needs no check, because only this process can reach the folder
		f.reply(id, 0, fuse.EntryOut{NodeId: fileNode, EntryValid: math.MaxInt32, Attr: f.attributes(fileNode)})
	case fuseGetAttr:
		f.reply(id, 0, fuse.AttrOut{AttrValid: math.MaxInt32, Attr: f.attributes(node)})
	case fuseStatFS: // without it the loop device offers no discard
		f.reply(id, 0, fuse.StatfsOut{Bsize: discardBytes, Frsize: discardBytes})
	case fuseOpen: // the file bypasses the page cache, because the loop device has a cache already
		f.reply(id, 0, fuse.OpenOut{OpenFlags: fuse.FOPEN_DIRECT_IO | fuse.FOPEN_PARALLEL_DIRECT_WRITES | fuse.FOPEN_NOFLUSH})
	case fuseForget, fuseBatchForget, fuseInterrupt: // they take no reply
	default:
		f.reply(id, unix.ENOSYS)
	}
}

func (f *imageFile) attributes(node uint64) fuse.Attr {
	if node != fileNode {
		return fuse.Attr{Ino: node, Mode: unix.S_IFDIR | 0o700, Nlink: 2}
	}
	return fuse.Attr{Ino: node, Mode: unix.S_IFREG | 0o600, Nlink: 1, Size: f.size.Load(), Blksize: discardBytes}
}

// transfer passes a read or a write of the kernel to the gateway, and replies to the kernel once the gateway has
// answered. id identifies the kernel's request. data holds the bytes of a write, and is empty for a read.
func (f *imageFile) transfer(id, offset uint64, length uint32, data []byte) {
	// One buffer has the reply's header, and after it the data that is read or written.
	const writeOutBytes = 8
	buffer := f.relay.buffer(fuseOutBytes + max(int(length), writeOutBytes))
	r := &request{
		Command: wire.CmdRead, Offset: offset, Length: length,
		data: (*buffer)[fuseOutBytes:][:length],
	}
	if copy(r.data, data) > 0 {
		r.Command = wire.CmdWrite
	}

	r.done = func(errno wire.Errno) {
		defer f.relay.buffers.Put(buffer)
		out := (*buffer)[:fuseOutBytes+length]
		switch {
		case errno != 0:
			out = out[:fuseOutBytes]
		case r.Command == wire.CmdWrite: // its reply has the number of bytes written, and padding
			out = binary.NativeEndian.AppendUint32(out[:fuseOutBytes], length)
			out = binary.NativeEndian.AppendUint32(out, 0)
		}
		_ = f.send(out, id, -int32(statusOf(errno))) // if the file system has ended, serve notices that too
	}
	f.relay.submit(r)
}

// zero discards or zeroes a range of the image, waits for the gateway's answers, and returns the status for the kernel.
// A loop device turns both kinds of request into an fallocate of its file, and mode holds the flags of that call.
func (f *imageFile) zero(offset, length uint64, mode uint32) (status unix.Errno) {
	r := wire.Request{Command: wire.CmdTrim} // a trimmed range of an image reads as zeroes
	switch mode &^ unix.FALLOC_FL_KEEP_SIZE {
	case unix.FALLOC_FL_PUNCH_HOLE:
	case unix.FALLOC_FL_ZERO_RANGE:
		r = wire.Request{Command: wire.CmdWriteZeroes, Flags: wire.CmdFlagNoHole}
	default:
		return unix.EOPNOTSUPP
	}
	result := make(chan wire.Errno, 1)
	for at := uint64(0); at < length && status == 0; at += zeroBytesMax {
		r.Offset = offset + at
		r.Length = uint32(min(length-at, zeroBytesMax))
		f.relay.submit(&request{Request: r, done: func(errno wire.Errno) { result <- errno }})
		status = statusOf(<-result)
	}
	return status
}

// statusOf converts a gateway's error to the error that the kernel gets: ENOSPC stays, and every other error becomes
// EIO. Any other error number could make the kernel stop sending that kind of request.
func statusOf(errno wire.Errno) unix.Errno {
	switch errno {
	case 0:
		return 0
	case wire.ENOSPC:
		return unix.ENOSPC
	default:
		return unix.EIO
	}
}

// grow makes the file larger. An image cannot shrink while it is mapped.
func (f *imageFile) grow(size uint64) error {
	f.size.Store(size)
	// The kernel ignores a new size in the attributes of a file that is being written. But it does extend the file when it
	// is given data beyond the end, so a zero is stored in its cache as the new last byte. No read sees that zero, because
	// all reads bypass the cache.
	lastByte := fuseMessage(fuse.NotifyStoreOut{Nodeid: fileNode, Offset: size - 1, Size: 1}, byte(0))
	invalidation := fuseMessage(fuse.NotifyInvalInodeOut{Ino: fileNode})
	return errors.Join(f.send(lastByte, 0, fuseNotifyStore), f.send(invalidation, 0, fuseNotifyInvalidate))
}

func (f *imageFile) reply(id uint64, status unix.Errno, body ...any) {
	_ = f.send(fuseMessage(body...), id, -int32(status)) // if the file system has ended, serve notices that too
}

// fuseMessage encodes values of fixed size, after room for the header.
func fuseMessage(body ...any) []byte {
	out := make([]byte, fuseOutBytes)
	for _, part := range body {
		out, _ = binary.Append(out, binary.NativeEndian, part) // it fails only for other values
	}
	return out
}

// send fills in the header at the start of out, and writes the message to the kernel. For a reply, id is that of the
// request, and status is 0 or a negated error number. For a notification, id is 0, and status is the kind of
// notification.
func (f *imageFile) send(out []byte, id uint64, status int32) error {
	binary.NativeEndian.PutUint32(out, uint32(len(out)))
	binary.NativeEndian.PutUint32(out[4:], uint32(status))
	binary.NativeEndian.PutUint64(out[8:], id)
	_, err := f.kernel.Write(out)
	return err
}
