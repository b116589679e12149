package device

import (
	"cmp"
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
	// loopTriesMax bounds how often another process may take the free loop device first.
	loopTriesMax = 1000
)

// imageFile is a FUSE file system that presents a relay as one file.
type imageFile struct {
	fuse.RawFileSystem
	relay *relay
	name  string
	size  atomic.Uint64
}

// attachFUSE makes a loop device on a FUSE file.
func attachFUSE(r *record, y *relay) (*kernelEnd, error) {
	f := &imageFile{RawFileSystem: fuse.NewDefaultRawFileSystem(), relay: y, name: "tidemark-" + r.ID}
	f.size.Store(r.Size)
	connection, root, err := mountFUSE()
	if err != nil {
		return nil, fmt.Errorf("mount a FUSE file system: %w", err)
	}
	defer unix.Close(root) //nolint:errcheck // nothing is written
	server, err := fuse.NewServer(f, fmt.Sprint("/dev/fd/", connection), &fuse.MountOptions{
		MaxBackground: fuseRequestsMax, CongestionThreshold: fuseRequestsMax, MaxWrite: fuseBytesMax,
		ExtraCapabilities: fuse.CAP_ASYNC_DIO, DisableXAttrs: true, DisableSplice: true, ExplicitDataCacheControl: true,
	})
	if err != nil {
		return nil, fmt.Errorf("serve a FUSE file system: %w", err)
	}
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		server.Serve()
	}()
	access := unix.O_RDWR
	if r.ReadOnly {
		access = unix.O_RDONLY // which makes the loop device read-only
	}
	file, err := unix.Openat(root, f.name, access|unix.O_DIRECT|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open the FUSE file: %w", err)
	}
	defer unix.Close(file) //nolint:errcheck // nothing is written
	path, err := attachLoop(file)
	if err != nil {
		return nil, fmt.Errorf("set up a loop device: %w", err)
	}
	return &kernelEnd{path, func(size uint64) error { return f.resize(server, path, size) }, gone}, nil
}

// mountFUSE returns a FUSE connection and the root of its file system. That is attached to no folder: so no mount
// namespace can keep a copy of it, and it ends with its last open file.
func mountFUSE() (connection, root int, err error) {
	system, err := unix.Fsopen("fuse", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return 0, 0, err
	}
	defer unix.Close(system) //nolint:errcheck // nothing is written
	if connection, err = unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0); err != nil {
		return 0, 0, fmt.Errorf("open /dev/fuse: %w", err)
	}
	for key, value := range map[string]int{"fd": connection, "user_id": os.Geteuid(), "group_id": os.Getegid(), "max_read": fuseBytesMax} {
		err = cmp.Or(err, unix.FsconfigSetString(system, key, strconv.Itoa(value)))
	}
	// The kernel's own threads, and any user of the device, reach the file through the loop device.
	err = cmp.Or(err, unix.FsconfigSetFlag(system, "allow_other"), unix.FsconfigSetString(system, "rootmode", "40000"), unix.FsconfigCreate(system))
	if err == nil {
		root, err = unix.Fsmount(system, unix.FSMOUNT_CLOEXEC, 0)
	}
	if err != nil {
		return 0, 0, errors.Join(err, unix.Close(connection))
	}
	return connection, root, nil
}

// attachLoop gives a file to an unused loop device, and returns its path.
func attachLoop(file int) (path string, err error) {
	control, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		return "", err
	}
	defer control.Close()
	config := &unix.LoopConfig{Fd: uint32(file), Size: sectorBytes, Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_DIRECT_IO}}
	for range loopTriesMax {
		var number int
		if number, err = unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE); err != nil {
			break
		}
		path = fmt.Sprint("/dev/loop", number)
		err = controlLoop(path, unix.O_RDWR, func(fd int) error { return unix.IoctlLoopConfigure(fd, config) })
		if !errors.Is(err, unix.EBUSY) && !errors.Is(err, unix.ENXIO) {
			break
		}
	}
	return path, err
}

func controlLoop(path string, access int, control func(fd int) error) error {
	loop, err := os.OpenFile(path, access, 0)
	if err != nil {
		return err
	}
	return errors.Join(control(int(loop.Fd())), loop.Close())
}

// resize makes the file and its loop device larger. An image cannot shrink while it is mapped.
func (f *imageFile) resize(server *fuse.Server, path string, size uint64) error {
	f.size.Store(size)
	// The kernel ignores new attributes of a file that is being written, but not data beyond its end. No read sees that
	// byte, because all bypass the cache.
	if status := server.InodeNotifyStoreCache(fileNode, int64(size-1), []byte{0}); !status.Ok() {
		return fmt.Errorf("extend the FUSE file: %v", status)
	}
	server.InodeNotify(fileNode, 0, 0) // drops that byte
	return controlLoop(path, unix.O_RDONLY, func(fd int) error { return unix.IoctlSetInt(fd, unix.LOOP_SET_CAPACITY, 0) })
}

func (f *imageFile) attributes(node uint64) fuse.Attr {
	if node != fileNode {
		return fuse.Attr{Ino: node, Mode: unix.S_IFDIR | 0o700, Nlink: 2}
	}
	return fuse.Attr{Ino: node, Mode: unix.S_IFREG | 0o600, Nlink: 1, Size: f.size.Load(), Blksize: discardBytes}
}

// Lookup implements [fuse.RawFileSystem].
func (f *imageFile) Lookup(_ <-chan struct{}, _ *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	if name != f.name {
		return fuse.ENOENT
	}
	*out = fuse.EntryOut{NodeId: fileNode, EntryValid: math.MaxInt32, Attr: f.attributes(fileNode)}
	return fuse.OK
}

// GetAttr implements [fuse.RawFileSystem].
func (f *imageFile) GetAttr(_ <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	*out = fuse.AttrOut{AttrValid: math.MaxInt32, Attr: f.attributes(in.NodeId)}
	return fuse.OK
}

// StatFs implements [fuse.RawFileSystem]. Without it the loop device offers no discard.
func (*imageFile) StatFs(_ <-chan struct{}, _ *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	*out = fuse.StatfsOut{Bsize: discardBytes, Frsize: discardBytes}
	return fuse.OK
}

// Open implements [fuse.RawFileSystem]. The device has a cache already.
func (*imageFile) Open(_ <-chan struct{}, _ *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	out.OpenFlags = fuse.FOPEN_DIRECT_IO | fuse.FOPEN_PARALLEL_DIRECT_WRITES | fuse.FOPEN_NOFLUSH
	return fuse.OK
}

// Read implements [fuse.RawFileSystem].
func (f *imageFile) Read(_ <-chan struct{}, in *fuse.ReadIn, buffer []byte) (fuse.ReadResult, fuse.Status) {
	buffer = buffer[:in.Size]
	if status := f.do(wire.Request{Command: wire.CmdRead, Offset: in.Offset, Length: in.Size}, buffer); !status.Ok() {
		return nil, status // go-fuse drops the status of a read that has a result
	}
	return fuse.ReadResultData(buffer), fuse.OK
}

// Write implements [fuse.RawFileSystem].
func (f *imageFile) Write(_ <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	return uint32(len(data)), f.do(wire.Request{Command: wire.CmdWrite, Offset: in.Offset, Length: uint32(len(data))}, data)
}

// Fsync implements [fuse.RawFileSystem]. A loop device turns flushes into it, and follows each FUA write with one.
func (f *imageFile) Fsync(<-chan struct{}, *fuse.FsyncIn) fuse.Status {
	return f.do(wire.Request{Command: wire.CmdFlush}, nil)
}

// Fallocate implements [fuse.RawFileSystem]. A loop device turns discards and the writing of zeroes into it.
func (f *imageFile) Fallocate(_ <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	r := wire.Request{Command: wire.CmdTrim} // a trimmed range of an image reads as zeroes
	switch in.Mode &^ unix.FALLOC_FL_KEEP_SIZE {
	case unix.FALLOC_FL_PUNCH_HOLE:
	case unix.FALLOC_FL_ZERO_RANGE:
		r = wire.Request{Command: wire.CmdWriteZeroes, Flags: wire.CmdFlagNoHole}
	default:
		return fuse.ENOTSUP
	}
	status := fuse.OK
	for at := uint64(0); at < in.Length && status.Ok(); at += zeroBytesMax {
		r.Offset, r.Length = in.Offset+at, uint32(min(in.Length-at, zeroBytesMax))
		status = f.do(r, nil)
	}
	return status
}

// do relays a request, and waits for its result.
func (f *imageFile) do(r wire.Request, data []byte) fuse.Status {
	result := make(chan wire.Errno, 1)
	f.relay.submit(&request{Request: r, data: data, done: func(errno wire.Errno) { result <- errno }})
	switch <-result {
	case 0:
		return fuse.OK
	case wire.ENOSPC:
		return fuse.Status(unix.ENOSPC)
	default:
		return fuse.EIO
	}
}
