package natsd

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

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
func checkStore(cfg Config) error {
	err := restorePins(cfg)
	if err == nil {
		err = (&storeCheck{cfg: cfg}).path(storeFolder(cfg.Dir))
	}
	if err == nil {
		err = tryCreate(streamsFolder(cfg.Dir))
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
	return fault.New(fault.NotReady, "the NATS store cannot be used, and was left unchanged: %w%s", vfs.Scarce(err), hint)
}

func noSpace(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// tryCreate makes an empty file, as the server does to test each stream's folder. That needs an inode, but no space.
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
	cfg    Config
	buffer bytes.Buffer
}

// path checks all that is below a path, and follows symbolic links as the server does.
func (c *storeCheck) path(path string) error {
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
		// Such a name marks a deleted stream. A server that was stopped in this process may still be removing it.
		if strings.HasPrefix(entry.Name(), ".") {
			continue
		}
		if err := c.path(filepath.Join(path, entry.Name())); err != nil {
			return err
		}
	}
	if err != nil || info.Name() != blocksFolder {
		return err
	}
	return c.blocks(path)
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

// blocks verifies the blocks of one stream or Raft log.
func (c *storeCheck) blocks(dir string) error {
	name := filepath.Base(filepath.Dir(dir))
	files := &blockFiles{dir: dir, marker: syncMarker{file: filepath.Join(c.cfg.Dir, markerFolder, name)}}
	numbers, err := files.list()
	if err != nil || len(numbers) == 0 {
		return err
	}
	slices.Sort(numbers)
	if events.TakesWrites(name) || events.IsKept(name) {
		if trusted, err := c.indexTrusted(name, files, numbers); err != nil {
			return err
		} else if trusted {
			numbers = numbers[len(numbers)-1:] // its owner reads the journal's end
		}
	}
	unsynced := numbers[len(numbers)-1]
	if synced, err := files.marker.read(); err == nil {
		unsynced = min(unsynced, synced)
	}
	isRaftLog := filepath.Dir(filepath.Dir(dir)) != streamsFolder(c.cfg.Dir)
	var cut *badBlock // of a Raft log, which loses its later blocks too
	for _, n := range numbers {
		content, err := c.read(files.path(n))
		if err != nil {
			return err
		}
		bad := badBlock{stream: name, number: n}
		if cut != nil {
			bad.torn = cut.torn
		} else if bad.valid = validBytes(name, n, content); bad.valid == len(content) {
			continue
		} else {
			bad.torn = n >= unsynced && looksTorn(content, bad.valid)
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

// indexTrusted reports whether the server will open a stream from its index, without reading its blocks.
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
	end, err := fileEnd(files.path(numbers[len(numbers)-1]))
	return bytes.Equal(end, index.lastChecksum), err
}
