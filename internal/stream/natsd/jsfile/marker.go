package jsfile

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"tidemark/internal/base/vfs"
)

// A power cut may leave a hole between two blocks of a journal: the kernel writes files back in any order, so the end
// of an unsynced block can be missing while a later block is there. The server then continues after the hole, and no
// reader could get past it. So each Sync that reaches a new block first records the block's number durably, in a
// marker: nothing in a later block was ever reported as safe. If a journal has a hole after a start, the blocks after
// the marker are moved away, and the journal ends where the hole began. A hole among the earlier blocks is damage, and
// stays for its readers to refuse. So does every hole in a journal without a marker, because it is unknown what was
// safe. Only a [Syncer] keeps markers, so a start in a mode without one drops them: they would declare blocks
// unsynced that this mode syncs.
const (
	markerFolder = "promised" // in Store.Dir: a file for each journal
	tornFolder   = "torn"     // in Store.Dir: blocks that were moved away
	markerBytes  = 12
)

// syncMarker is the file that records the newest block of a journal that a Sync has reached.
type syncMarker struct {
	file  string
	fsync func(*os.File) error
}

// read returns the number of the newest block file of the journal that a sync has reached. It returns [fs.ErrNotExist]
// if the journal has no marker.
func (m syncMarker) read() (uint64, error) {
	b, err := os.ReadFile(m.file)
	if err != nil {
		return 0, err
	}
	if len(b) != markerBytes || binary.BigEndian.Uint32(b[8:]) != crc32.ChecksumIEEE(b[:8]) {
		return 0, fmt.Errorf("%s is damaged", m.file)
	}
	return binary.BigEndian.Uint64(b), nil
}

// write durably records the number of the newest block file of the journal that a sync has reached. The marker file
// lies in one disk sector, so a power loss leaves either the old or the new number.
func (m syncMarker) write(block uint64) error {
	b := binary.BigEndian.AppendUint64(nil, block)
	b = binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))

	_, err := os.Stat(m.file)
	isNew := errors.Is(err, fs.ErrNotExist)
	if isNew {
		if err := os.MkdirAll(filepath.Dir(m.file), 0o700); err != nil {
			return err
		}
	}

	f, err := os.OpenFile(m.file, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	if _, err = f.Write(b); err == nil {
		err = m.fsync(f)
	}
	err = errors.Join(err, f.Close())
	if !isNew {
		return err
	}

	// The name of a new marker must be durable too, as must that of its folder.
	dir := filepath.Dir(m.file)
	if err == nil {
		err = syncNames(m.fsync, dir, filepath.Dir(dir))
	}
	// After a failure, remove the marker. The next attempt then finds it new again, and syncs the names.
	if err != nil {
		err = errors.Join(err, os.Remove(m.file))
	}
	return err
}

// DropMarkers durably removes the sync markers of all journals. A marker records the newest block file that a [Syncer]
// has synced. A server that runs without a Syncer does not update the markers, so they would declare files unsynced
// that it has synced.
func (s Store) DropMarkers() error {
	err := os.RemoveAll(filepath.Join(s.Dir, markerFolder))
	if err == nil {
		err = s.Sync(s.Dir)
	}
	if vfs.IgnoreMissing(err) != nil {
		return fmt.Errorf("remove the sync markers: %w", err)
	}
	return nil
}

// DropOrphans removes the sync markers (the records of how far a journal is synced) of journals that were deleted. It
// syncs nothing: if a power cut brings a marker back, the next start removes it again.
func (s *Syncer) DropOrphans() error {
	markers, err := os.ReadDir(filepath.Join(s.store.Dir, markerFolder))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, marker := range markers {
		_, statErr := os.Stat(StreamFolder(s.store.Dir, marker.Name()))
		if errors.Is(statErr, fs.ErrNotExist) {
			err = errors.Join(err, os.Remove(filepath.Join(s.store.Dir, markerFolder, marker.Name())))
		}
	}
	return err
}

// Unsynced returns the numbers of a journal's block files that no sync has reached, according to the journal's sync
// marker. Without a marker that is unknown, and Unsynced returns none.
func (s *Syncer) Unsynced(stream string) ([]uint64, error) {
	b := s.stream(stream)
	synced, err := b.marker.read()
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	blocks, err := b.list()
	return slices.DeleteFunc(blocks, func(n uint64) bool { return n <= synced }), err
}

// MoveUnsynced moves the block files of a journal that no sync has reached out of the store. It repairs a journal in
// which a power cut has left a hole: nothing in those files was ever reported as durable. The server must not be
// running.
func (s *Syncer) MoveUnsynced(stream string) error {
	b := s.stream(stream)
	folder := filepath.Join(s.store.Dir, tornFolder, fmt.Sprintf("%.230s-%d", stream, time.Now().UnixNano())) // within fileNameMax
	s.store.Log.Warn("the end of a journal that was not synced has a hole; the blocks after it are moved away",
		"stream", stream, "folder", folder)
	blocks, err := s.Unsynced(stream)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(folder, 0o700); err != nil {
		return err
	}
	for _, n := range blocks {
		if err := os.Rename(b.path(n), filepath.Join(folder, filepath.Base(b.path(n)))); err != nil {
			return err
		}
	}
	// The server's index still lists the moved blocks.
	if err := os.Remove(filepath.Join(b.dir, indexFile)); vfs.IgnoreMissing(err) != nil {
		return err
	}
	return b.handles.syncName(b.dir)
}

// DropCached evicts a journal's possibly unsynced blocks from the page cache. After a failed fsync the cache shows
// messages that are not on the disk, and no later fsync writes them.
func (s Store) DropCached(stream string) {
	b := NewSyncer(s).stream(stream)
	synced, _ := b.marker.read() // without a marker any block may be unsynced
	blocks, _ := b.list()        // the recovery reports the error
	for _, n := range blocks {
		if n < synced {
			continue
		}
		if f, err := os.Open(b.path(n)); err == nil {
			_ = f.Sync() // only clean pages are dropped
			_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
			_ = f.Close()
		}
	}
}
