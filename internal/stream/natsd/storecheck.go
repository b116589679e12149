package natsd

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/nats-io/nats-server/v2/server"
	"golang.org/x/sys/unix"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

// checkStore runs before the server sees its store, because the server destroys what it cannot use:
//
//   - After any error in opening a stream it deletes the whole stream. See also [openPinned].
//   - It cuts a block off at the first invalid record, and a Raft log at the first entry that it cannot read.
//   - It forgets its vote if it cannot read it, and skips a stream whose configuration it cannot read.
//
// So checkStore refuses the store after a system error, and saves copies of the blocks with invalid records. It reads
// only what a start reads anyway: of a journal that was closed cleanly, that is the last block.
func checkStore(cfg Config) error { return (&storeCheck{cfg: cfg}).run() }

func (c *storeCheck) run() error {
	err := restorePins(c.cfg)
	if err == nil {
		err = c.checkPath(storeFolder(c.cfg.Dir))
	}
	if err == nil {
		err = tryCreate(streamsFolder(c.cfg.Dir))
	}
	if err != nil {
		return refuseStore(err)
	}
	return nil
}

func refuseStore(err error) error {
	hint := ""
	switch {
	case errors.Is(err, fs.ErrPermission):
		hint = fmt.Sprintf("; if another user has run this site, give its data folder back with chown -R %d", os.Geteuid())
	case errors.Is(err, syscall.EIO):
		hint = "; if the disk cannot be repaired, replace the file by what `dd conv=noerror,sync` can read of it"
	case noSpace(err):
		hint = "; free some space or inodes on that disk"
	}
	return fault.New(fault.NotReady, "the NATS store cannot be used, and was left unchanged: %w%s", vfs.ExplainFileLimit(err), hint)
}

func noSpace(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// tryCreate creates and removes an empty file, as the server does to test each stream's folder. That needs an inode,
// but no space.
func tryCreate(dir string) error {
	f, err := os.Create(filepath.Join(dir, ".writable")) // the server removes leftovers whose names begin with a dot
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return errors.Join(f.Close(), os.Remove(f.Name()))
}

// storeCheck is one pass over a store.
type storeCheck struct {
	cfg      Config
	thorough bool               // also reads the blocks that the server's start skips
	onBlock  func(checkedBlock) // is called with each block of a stream that was read, in order; it may be nil
	buffer   bytes.Buffer
}

// checkPath checks a file, or a folder recursively, and follows symbolic links as the server does.
func (c *storeCheck) checkPath(path string) error {
	info, err := os.Stat(path)
	if err != nil {
		if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	}
	if info.Mode().IsRegular() {
		if filepath.Ext(path) == ".blk" {
			_, err = fileEnd(path)
		} else {
			_, err = c.read(path)
		}
		return err
	}
	if !info.IsDir() || info.Name() == "lost+found" {
		return nil
	}
	if err := unix.Faccessat(unix.AT_FDCWD, path, unix.R_OK|unix.W_OK|unix.X_OK, unix.AT_EACCESS); err != nil {
		return &fs.PathError{Op: "access", Path: path, Err: err}
	}
	entries, err := os.ReadDir(path)
	for _, entry := range entries {
		// A dot marks a deleted stream. A server that was stopped in this process may still be removing it.
		if strings.HasPrefix(entry.Name(), ".") || entry.Name() == purgedFolder {
			continue
		}
		if err := c.checkPath(filepath.Join(path, entry.Name())); err != nil {
			return err
		}
	}
	if err != nil || info.Name() != blocksFolder {
		return err
	}
	return c.checkBlocks(path)
}

// read returns a file's content, which is valid until the next call.
func (c *storeCheck) read(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	c.buffer.Reset()
	_, err = c.buffer.ReadFrom(f)
	return c.buffer.Bytes(), errors.Join(err, f.Close())
}

// fileEnd returns the checksum that ends a block; zeroes if the block is empty.
func fileEnd(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	end := make([]byte, checksumBytes)
	size, err := f.Seek(0, io.SeekEnd)
	if err == nil && size >= checksumBytes {
		_, err = f.ReadAt(end, size-checksumBytes)
	}
	return end, errors.Join(err, f.Close())
}

// checkBlocks verifies the blocks of one stream or Raft log, and saves a copy of each that the server would truncate or
// drop.
func (c *storeCheck) checkBlocks(dir string) error {
	name := filepath.Base(filepath.Dir(dir))
	files := &blockFiles{dir: dir, marker: syncMarker{file: filepath.Join(c.cfg.Dir, markerFolder, name)}}
	numbers, err := files.list()
	if err != nil || len(numbers) == 0 {
		return err
	}
	indexed := false
	if (events.TakesWrites(name) || events.IsKept(name)) && !c.thorough {
		if indexed, err = c.indexTrusted(name, files, numbers); err != nil {
			return err
		} else if indexed {
			numbers = numbers[len(numbers)-1:] // only the last block is read, when the journal is opened
		}
	}
	unsynced := numbers[len(numbers)-1]
	if synced, err := files.marker.read(); err == nil {
		unsynced = min(unsynced, synced)
	}
	isRaftLog := filepath.Dir(filepath.Dir(dir)) != streamsFolder(c.cfg.Dir)
	var cut *badBlock // a Raft log's first bad block: the server drops all later ones too
	for _, n := range numbers {
		content, err := c.read(files.path(n))
		if err != nil {
			return err
		}
		bad := badBlock{stream: name, number: n}
		if cut != nil {
			bad.torn = cut.torn
		} else if bad.valid = validBytes(name, n, content); bad.valid < len(content) {
			// A purge rewrites the first block of a control stream without a sync. No reader needs that block.
			purged := n == numbers[0] && slices.Contains(events.CompactedStreams(), name)
			bad.torn = (n >= unsynced || purged) && looksTorn(content, bad.valid)
		}
		if c.onBlock != nil && !isRaftLog {
			c.onBlock(checkedBlock{bad, content, indexed})
		}
		if cut == nil && bad.valid == len(content) {
			continue
		}
		if err := bad.save(c.cfg, content); err != nil {
			return err
		}
		if isRaftLog {
			cut = &bad
		}
	}
	return nil
}

// checkedBlock is a block of a stream, which may be valid to its end.
type checkedBlock struct {
	badBlock
	content []byte
	indexed bool // the earlier blocks were not read
}

// indexTrusted reports whether the server will open a stream from its index, without reading its blocks, and whether
// those are as long as the index says.
func (c *storeCheck) indexTrusted(stream string, files *blockFiles, numbers []uint64) (bool, error) {
	content, err := c.read(filepath.Join(files.dir, indexFile))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	index, ok := decodeIndex(stream, content)
	if !ok || !slices.Equal(index.blocks, numbers) {
		return false, nil
	}
	for i, n := range numbers {
		if info, err := os.Stat(files.path(n)); err != nil || uint64(info.Size()) < index.bytes[i] { //nolint:gosec // a size is not negative
			return false, err
		}
	}
	end, err := fileEnd(files.path(numbers[len(numbers)-1]))
	return bytes.Equal(end, index.lastChecksum), err
}

// damagedFolder is in Config.Dir. It has a folder for each stream or Raft log with saved copies of damaged blocks.
const damagedFolder = "damaged"

// badBlock is a block of which the server will keep only the start.
type badBlock struct {
	stream string
	number uint64
	valid  int  // the length of that start
	torn   bool // a crash explains it, so it raises no alarm
}

// save makes a durable copy of the block. The copy is named after its content, so repeated starts make only one.
func (b badBlock) save(cfg Config, content []byte) error {
	folder := filepath.Join(cfg.Dir, damagedFolder)
	if b.torn {
		folder = filepath.Join(cfg.Dir, tornFolder)
	}
	sum := sha256.Sum256(content)
	file := filepath.Join(folder, b.stream, fmt.Sprintf("%d-%x.blk", b.number, sum[:4]))
	if kept, err := exists(file); kept || err != nil {
		return err
	}
	err := os.MkdirAll(filepath.Dir(file), 0o700)
	if err == nil {
		err = vfs.WriteWhole(vfs.OS(), file, content)
	}
	if err == nil {
		err = errors.Join(vfs.OS().SyncDir(folder), vfs.OS().SyncDir(cfg.Dir))
	} else {
		_, _ = os.Remove(file+".new"), os.Remove(filepath.Dir(file)) // gives the space back; a folder with other copies stays
	}
	switch {
	case b.torn && noSpace(err): // a full disk tears writes, and must not keep the site down
		cfg.Log.Warn("a NATS block ends in an incomplete write, and there is no room for a copy", "stream", b.stream, "block", b.number, "offset", b.valid)
	case err != nil:
		return fmt.Errorf("block %d of %s is invalid from byte %d on, and no copy can be saved: %w", b.number, b.stream, b.valid, err)
	case b.torn:
		cfg.Log.Warn("a NATS block ends in an incomplete write, and a copy was saved", "stream", b.stream, "offset", b.valid, "file", file)
	default:
		cfg.Log.Error("a NATS block is damaged, and a copy was saved", "stream", b.stream, "offset", b.valid, "file", file)
	}
	return nil
}

// damagedCopies returns the folders with copies of damaged blocks, which stay until an operator removes them.
func damagedCopies(dir string) (folders []string) {
	streams, _ := os.ReadDir(filepath.Join(dir, damagedFolder)) // usually there is no such folder
	for _, stream := range streams {
		folder := filepath.Join(dir, damagedFolder, stream.Name())
		if blocks, _ := os.ReadDir(folder); len(blocks) > 0 {
			folders = append(folders, folder)
		}
	}
	return folders
}

// The server deletes a stream that it fails to open, whatever the error, and no check can rule out that files or memory
// run short a moment later. So each file of a stream has a hard link, its pin, while the server opens the streams. If
// that fails, or the process dies meanwhile, the deleted files are restored from their pins.
//
// All pins lie in one folder next to the streams, named DIGEST-PATH: a digest of the stream's name, which may be as
// long as a file's, and the escaped path within the stream. The folder is renamed instead of removed, so that it still
// has its blocks when the disk is full.
const (
	pinnedFolder   = "pinned"   // the pins are valid
	unpinnedFolder = "unpinned" // they are being made or removed
)

func pinFolders(dir string) (pinned, unpinned string) {
	parent := filepath.Dir(streamsFolder(dir))
	return filepath.Join(parent, pinnedFolder), filepath.Join(parent, unpinnedFolder)
}

func pinPrefix(stream string) string {
	sum := sha256.Sum256([]byte(stream))
	return hex.EncodeToString(sum[:8])
}

// openPinned calls open, in which srv opens its streams, while pins protect their files. If a stream fails to open, it
// restores the deleted files. After an error JetStream does not run.
func openPinned(srv *server.Server, cfg Config, open func()) error {
	watch := &storeWatch{serverLog: newServerLog(cfg), server: srv}
	srv.SetLoggerV2(watch, false, false, false)
	if err := restorePins(cfg); err != nil {
		return refuseStore(err)
	}
	unprotected := pin(cfg.Dir)
	if unprotected != nil {
		if err := mayOpenUnpinned(cfg.Dir, unprotected); err != nil {
			return errors.Join(refuseStore(err), unpin(cfg.Dir))
		}
		cfg.Log.Warn("the streams are opened without hard links that protect them from deletion", "error", unprotected)
	}
	open()
	failure := watch.endOpening()
	if failure == nil {
		err := unpin(cfg.Dir)
		if _, unpinned := pinFolders(cfg.Dir); err == nil && srv.JetStreamEnabled() {
			_ = os.MkdirAll(unpinned, 0o700) // for a new store: at its next start the disk may be full
		}
		return err
	}
	if err := restorePins(cfg); err != nil {
		return fault.New(fault.NotReady, "%w; the next start puts back what NATS has deleted, which fails now: %w", failure, vfs.ExplainFileLimit(err))
	}
	if unprotected != nil {
		return fault.New(fault.NotReady, "%w; NATS may have deleted it, because it could not be protected: %w", failure, unprotected)
	}
	return refuseStore(failure)
}

// mayOpenUnpinned returns nil if the server may start although pinning failed with cause: on a full disk, or on a file
// system without hard links. Any other cause would fail the server too.
func mayOpenUnpinned(dir string, cause error) error {
	for _, harmless := range []error{errors.ErrUnsupported, syscall.EPERM, syscall.EXDEV, syscall.ENAMETOOLONG} {
		if errors.Is(cause, harmless) {
			return nil
		}
	}
	if noSpace(cause) {
		return tryCreate(streamsFolder(dir)) // on tmpfs the pins have taken inodes
	}
	return cause
}

// pin links the files of all streams. The pins that it made are valid even after an error.
func pin(dir string) error {
	streams, err := storedStreams(dir)
	if err != nil || len(streams) == 0 {
		return err
	}
	pinned, unpinned := pinFolders(dir)
	if err := os.MkdirAll(unpinned, 0o700); err != nil {
		return err
	}
	if err := removePins(unpinned); err != nil {
		return err
	}
	var failure error
	for _, stream := range streams {
		if err := pinStream(filepath.Join(streamsFolder(dir), stream), filepath.Join(unpinned, pinPrefix(stream))); failure == nil {
			failure = err
		}
	}
	return errors.Join(failure, vfs.OS().SyncDir(unpinned), os.Rename(unpinned, pinned), vfs.OS().SyncDir(filepath.Dir(pinned)))
}

func pinStream(folder, prefix string) error {
	return fs.WalkDir(os.DirFS(folder), ".", withoutPurged(func(path string, entry fs.DirEntry) error {
		if entry.IsDir() {
			return nil
		}
		return os.Link(filepath.Join(folder, path), prefix+"-"+url.PathEscape(path))
	}))
}

// unpin invalidates the pins durably, because the server may now delete files on purpose, and then removes them.
func unpin(dir string) error {
	pinned, unpinned := pinFolders(dir)
	err := os.Rename(pinned, unpinned)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = errors.Join(vfs.OS().SyncDir(filepath.Dir(pinned)), removePins(unpinned))
	}
	if err != nil {
		return fmt.Errorf("remove the links that protect the streams during a start: %w", err)
	}
	return nil
}

func removePins(folder string) error {
	pins, err := os.ReadDir(folder)
	for _, p := range pins {
		if err := os.Remove(filepath.Join(folder, p.Name())); err != nil {
			return err
		}
	}
	return err
}

// restorePins puts back the files that the server deleted during a start that did not succeed.
func restorePins(cfg Config) error {
	pinned, _ := pinFolders(cfg.Dir)
	pins, err := os.ReadDir(pinned)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	streams, err := pinnedStreams(pinned, pins)
	if err != nil {
		return err
	}
	restored := 0
	for _, p := range pins {
		prefix, escaped, _ := strings.Cut(p.Name(), "-")
		path, err := url.PathUnescape(escaped)
		if err != nil || streams[prefix] == "" || !filepath.IsLocal(path) {
			continue
		}
		file := filepath.Join(streamsFolder(cfg.Dir), streams[prefix], path)
		if err = os.MkdirAll(filepath.Dir(file), 0o700); err == nil {
			err = os.Link(filepath.Join(pinned, p.Name()), file)
		}
		if err == nil {
			restored++
		} else if !errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("put back a file that NATS deleted: %w", err)
		}
	}
	if restored > 0 {
		cfg.Log.Warn("files that NATS deleted during a failed start were put back", "files", restored)
		if err := syncTree(filepath.Dir(pinned), (*os.File).Sync); err != nil {
			return err
		}
	}
	return unpin(cfg.Dir)
}

// pinnedStreams returns the names of streams by the prefix of their pins. The server does not open, and so does not
// delete, a stream whose configuration is damaged.
func pinnedStreams(folder string, pins []fs.DirEntry) (map[string]string, error) {
	streams := map[string]string{}
	for _, p := range pins {
		if _, path, _ := strings.Cut(p.Name(), "-"); path != server.JetStreamMetaFile {
			continue
		}
		text, err := os.ReadFile(filepath.Join(folder, p.Name()))
		if err != nil {
			return nil, err
		}
		var config struct {
			Name string `json:"name"`
		}
		if json.Unmarshal(text, &config) == nil {
			streams[pinPrefix(config.Name)] = config.Name
		}
	}
	return streams, nil
}
