package diskfile

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/fileio"
	"tidemark/internal/base/vfs"
)

// partialNameMax bounds the part of a file's name that its temporary name repeats, in bytes.
const partialNameMax = 200

// holeKind is how a target stores zeroes.
type holeKind uint8

const (
	written  holeKind = iota // a pipe
	extended                 // a regular file that is written at its end
	punched                  // a block device, whose old content must go
)

// Target is where a raw disk is written, from its start to its end.
type Target struct {
	name  string // for messages
	w     io.Writer
	file  *os.File // nil unless w can be synced
	holes holeKind
	owned io.Closer
	// capacity is the size of a device whose holes are punched.
	capacity uint64
	// path is the name that the file gets when it is complete. It is empty unless the file is temporary.
	path  string
	cfg   TargetConfig
	at    uint64 // how much of the disk is written
	dirty int    // bytes since the last start of a writeback
}

// TargetConfig describes a target.
type TargetConfig struct {
	Stdout  io.Writer
	Size    uint64 // of the disk, in bytes
	Replace bool   // an existing file or device may be overwritten
	// Advanced is told how much of the disk is written.
	Advanced func(uint64)
}

// IsStdout reports whether a name means standard output, as "-" and /dev/stdout do.
func IsStdout(name string, stdout io.Writer) bool {
	f, ok := stdout.(*os.File)
	if name == "-" || !ok {
		return name == "-"
	}
	named, namedErr := os.Stat(name)
	open, openErr := f.Stat()
	return namedErr == nil && openErr == nil && os.SameFile(named, open)
}

// Create opens the file, block device, pipe or standard output to which a raw disk is exported. A regular file is
// written under a temporary name, and gets its real name only in [Target.Commit]. The caller must close the target.
func Create(ctx context.Context, name string, cfg TargetConfig) (*Target, error) {
	t := &Target{name: name, cfg: cfg}
	var err error
	switch info, statErr := os.Stat(name); {
	case IsStdout(name, cfg.Stdout):
		t.name = "standard output"
		err = t.use(cfg.Stdout)
	case name == "":
		return nil, fault.New(fault.Usage, "the name of the file is empty")
	case strings.HasSuffix(name, "/"), statErr == nil && info.IsDir():
		err = errors.New("it is a folder: name a file in it")
	case errors.Is(statErr, fs.ErrNotExist):
		if _, err := os.Lstat(name); err == nil && !cfg.Replace { // a link that leads nowhere
			return nil, t.existsError()
		}
		err = t.createPartial(name)
	case statErr != nil:
		err = statErr
	case !cfg.Replace && (info.Mode().IsRegular() || isBlockDevice(info)):
		return nil, t.existsError()
	case info.Mode().IsRegular():
		if name, err = filepath.EvalSymlinks(name); err == nil {
			err = t.createPartial(name)
		}
	default:
		err = t.open(ctx, info)
	}
	if err != nil {
		t.Close()
		return nil, t.explain(fault.Usage, err)
	}
	return t, nil
}

func (t *Target) existsError() error {
	return fault.New(fault.Exists, "%s exists: add --force to overwrite it", t.name)
}

// explain wraps err in an error that names the target. The result has the given fault code, unless err shows that the
// target is full or busy.
func (t *Target) explain(code fault.Code, err error) error {
	switch {
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		code = fault.NoSpace
	case errors.Is(err, syscall.EBUSY):
		code = fault.Busy
		err = errors.New("it is mounted or in use")
	}
	return fault.New(code, "write %s: %w", t.name, fileio.WithoutPath(err))
}

// createPartial creates the export's file next to path, under a temporary name and with mode 0600. The temporary name
// has no leading dot, so that the user notices the large file that a killed export leaves.
func (t *Target) createPartial(path string) error {
	folder, base := filepath.Split(path)
	pattern := strings.ToValidUTF8(base[:min(len(base), partialNameMax)], "") + ".partial-*"
	f, err := os.CreateTemp(folder+".", pattern)
	if err != nil {
		return err
	}
	t.w = f
	t.file = f
	t.owned = f
	t.holes = extended
	t.path = path
	return nil
}

// open opens a device or a named pipe.
func (t *Target) open(ctx context.Context, info fs.FileInfo) error {
	flags := os.O_WRONLY | syscall.O_NOCTTY
	if isBlockDevice(info) {
		flags |= os.O_EXCL // Linux then refuses one that is mounted
	}
	name := t.name
	f, err := interruptible(ctx, func() (*os.File, error) { return os.OpenFile(name, flags, 0) }) // a pipe waits for its reader
	if err != nil {
		return err
	}
	t.owned = f
	return t.use(f)
}

// use makes w the destination of the export, and chooses how ranges of zeroes are stored there: an empty regular file
// is extended, a block device gets holes punched, and anything else gets the zeroes written. It refuses a terminal, and
// a block device that is too small.
func (t *Target) use(w io.Writer) error {
	t.w = w
	f, ok := w.(*os.File)
	if !ok {
		return nil
	}
	info, err := f.Stat()
	switch {
	case err != nil:
		return err
	case !info.Mode().IsRegular() && !isBlockDevice(info):
		if isTerminal(f) {
			return errors.New("it is a terminal: name a file, or use a pipe")
		}
		return nil
	}
	t.file = f
	// If another program has written the start of stdout, the file's offsets are not the disk's. No holes are made then.
	if at, err := f.Seek(0, io.SeekCurrent); err != nil || at > 0 {
		return err
	}
	if info.Mode().IsRegular() {
		if info.Size() == 0 {
			t.holes = extended
		}
		return nil
	}

	// It is a block device.
	t.holes = punched
	size, err := f.Seek(0, io.SeekEnd)
	if err == nil {
		t.capacity = uint64(size)
		err = t.checkFits(t.cfg.Size)
	}
	_, rewindErr := f.Seek(0, io.SeekStart)
	return errors.Join(err, rewindErr)
}

func (t *Target) checkFits(size uint64) error {
	if t.holes == punched && t.capacity < size {
		return fmt.Errorf("the device has %d bytes, and the image %d", t.capacity, size)
	}
	return nil
}

// String returns the target's name for messages.
func (t *Target) String() string { return t.name }

// Write writes p at offset off of the disk. The offsets must ascend, and the gap since the previous write becomes
// zeroes. If ctx ends, p may still be in use after Write has returned.
func (t *Target) Write(ctx context.Context, p []byte, off uint64) error {
	for off, data := range dataRuns(p, off) {
		err := t.zeroUpTo(ctx, off)
		if err == nil {
			err = t.write(ctx, data)
		}
		if err != nil {
			return t.explain(fault.Internal, err)
		}
	}
	return nil
}

func (t *Target) write(ctx context.Context, p []byte) (err error) {
	if t.file == nil {
		_, err = interruptible(ctx, func() (int, error) { return t.w.Write(p) })
	} else if err = ctx.Err(); err == nil {
		_, err = t.file.Write(p)
		t.writeBack(len(p))
	}
	if err == nil {
		t.advance(t.at + uint64(len(p)))
	}
	return err
}

// writebackBytes is how much is written between two starts of a writeback.
const writebackBytes = 8 << 20

// writeBack counts written bytes, and makes the disk work meanwhile, so that the last sync has little left to do.
func (t *Target) writeBack(bytes int) {
	if t.dirty += bytes; t.dirty >= writebackBytes {
		t.dirty = 0
		vfs.StartWriteback(t.file)
	}
}

func (t *Target) advance(to uint64) {
	t.at = to
	t.cfg.Advanced(to)
}

// zeroUpTo fills the target with zeroes from t.at, the end of what is written so far, up to offset end. It makes a hole
// if the target supports that, and otherwise writes the zeroes.
func (t *Target) zeroUpTo(ctx context.Context, end uint64) error {
	switch {
	case end <= t.at:
		return nil
	case t.holes == extended: // seeking alone would not do for a file that is open for appending
		if err := t.file.Truncate(int64(end)); err != nil {
			return err
		}
	case t.holes == punched && punchHole(t.file, t.at, end-t.at): // the device has made the hole
	default:
		zeroes := make([]byte, min(end-t.at, chunkBytes))
		for t.at < end {
			if err := t.write(ctx, zeroes[:min(end-t.at, chunkBytes)]); err != nil {
				return err
			}
		}
		return nil
	}
	t.advance(end)
	_, err := t.file.Seek(int64(end), io.SeekStart)
	return err
}

// Amend extends the export's temporary file to the disk's full size, and calls change, which may write anywhere in the
// file. It fails if the target is not a regular file. Afterwards, the caller must not call Write again.
func (t *Target) Amend(ctx context.Context, change func(vfs.File) error) error {
	if t.path == "" {
		return t.explain(fault.Usage, errors.New("it is no regular file"))
	}
	file, err := vfs.OS().Open(t.file.Name())
	if err == nil {
		if err = t.zeroUpTo(ctx, t.cfg.Size); err == nil {
			err = change(file)
		}
		err = errors.Join(err, file.Close())
	}
	if err != nil {
		return t.explain(fault.Internal, err)
	}
	return nil
}

// Commit completes the export of a disk of size bytes. It fills the rest of the disk with zeroes, and syncs the target.
// A regular file is then renamed from its temporary name to its real name.
func (t *Target) Commit(ctx context.Context, size uint64) error {
	// Check again that a block device is large enough. The image may have grown between the first check and its snapshot,
	// and Linux reports no error when a punched hole reaches beyond the end of a device.
	if err := t.checkFits(size); err != nil {
		return t.explain(fault.Usage, err)
	}
	err := t.zeroUpTo(ctx, size)
	if err == nil && t.file != nil {
		err = t.file.Sync()
	}
	if err == nil && t.path != "" {
		err = t.publish()
	}
	switch {
	case errors.Is(err, fs.ErrExist):
		return t.existsError()
	case err != nil:
		return t.explain(fault.Internal, err)
	}
	return nil
}

// publish gives the export's temporary file its real name. Unless overwriting is allowed, it uses a hard link and not a
// rename, because a link fails if another file has taken the name meanwhile.
func (t *Target) publish() error {
	partial := t.file.Name()
	switch {
	case !t.cfg.Replace && os.Link(partial, t.path) == nil:
		if err := os.Remove(partial); err != nil {
			return err
		}
	default:
		// If the link has failed although the name is free, the file system lacks hard links, so a rename must do.
		if _, err := os.Lstat(t.path); err == nil && !t.cfg.Replace {
			return fs.ErrExist
		}
		if err := os.Rename(partial, t.path); err != nil {
			return err
		}
	}
	folder, _ := filepath.Split(t.path)
	t.path = ""
	return vfs.OS().SyncDir(folder + ".")
}

// Close closes the target, and removes a file that is not complete.
func (t *Target) Close() {
	if t.owned != nil {
		_ = t.owned.Close() // Commit has synced all that counts
	}
	if t.path != "" {
		_ = os.Remove(t.file.Name()) // if the file stays, its temporary name shows that it is not complete
	}
}
