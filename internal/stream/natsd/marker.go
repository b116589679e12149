package natsd

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"
)

// A power cut may leave a hole between two blocks of a journal: the kernel writes files back in any order, so the end
// of an unsynced block can be missing while a later block is there. The server then continues after the hole, and no
// reader could get past it. So each Sync that reaches a new block first records the block's number durably, in a
// marker: nothing in a later block was ever reported as safe. If a journal has a hole after a start, the blocks after
// the marker are moved away, and the journal ends where the hole began. A hole among the earlier blocks is damage, and
// stays for its readers to refuse. So does every hole in a journal without a marker, because it is unknown what was
// safe. Only [SyncFiles] keeps markers, so a start in another mode drops them: they would declare blocks unsynced that
// this mode syncs.
const (
	markerFolder = "promised" // in Config.Dir: a file for each journal
	tornFolder   = "torn"     // in Config.Dir: blocks that were moved away
	markerBytes  = 12
)

// syncMarker is the file that records the newest block of a journal that a Sync has reached.
type syncMarker struct {
	file  string
	fsync func(*os.File) error
}

// read returns the recorded block; [fs.ErrNotExist] if there is none.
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

// write records a block's number durably. The marker lies in one disk sector, so a power loss leaves the old or the new
// one.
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
	dir := filepath.Dir(m.file)
	if err == nil {
		err = errors.Join(syncName(m.fsync, dir), syncName(m.fsync, filepath.Dir(dir)))
	}
	if err != nil { // the next attempt has to sync the names too
		err = errors.Join(err, os.Remove(m.file))
	}
	return err
}

// dropSyncMarkers removes the markers of all journals, durably.
func dropSyncMarkers(cfg Config) error {
	err := os.RemoveAll(filepath.Join(cfg.Dir, markerFolder))
	if err == nil {
		err = syncName(cfg.fsync(), cfg.Dir)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove the sync markers: %w", err)
	}
	return nil
}

// dropOrphans removes the markers of deleted journals. If a power cut brings one back, the next start removes it.
func (f *streamFiles) dropOrphans() error {
	markers, err := os.ReadDir(f.markers)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, marker := range markers {
		if _, gone := os.Stat(filepath.Join(f.root, marker.Name())); errors.Is(gone, fs.ErrNotExist) {
			err = errors.Join(err, os.Remove(filepath.Join(f.markers, marker.Name())))
		}
	}
	return err
}

// unsynced returns the blocks after the marker; none without a marker.
func (b *blockFiles) unsynced() ([]uint64, error) {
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

// moveUnsynced moves a journal's blocks after the marker into a folder. The server must not run.
func (b *blockFiles) moveUnsynced(folder string) error {
	blocks, err := b.unsynced()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(folder, 0o700); err != nil {
		return err
	}
	for _, n := range blocks {
		if err := os.Rename(b.path(n), filepath.Join(folder, strconv.FormatUint(n, 10)+".blk")); err != nil {
			return err
		}
	}
	// The server's index still lists the moved blocks.
	if err := os.Remove(filepath.Join(b.dir, indexFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return b.handles.syncName(b.dir)
}

// dropCached evicts a journal's possibly unsynced blocks from the page cache. After a failed fsync the cache shows
// messages that are not on the disk, and no later fsync writes them.
func dropCached(cfg Config, stream string) {
	b := newStreamFiles(streamsFolder(cfg.Dir), filepath.Join(cfg.Dir, markerFolder)).stream(stream)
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
