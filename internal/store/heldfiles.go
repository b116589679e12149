package store

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

// replacedSuffix is added to the name of a file that had taken the place of one of the store's, before it becomes a
// stray. So it is never taken for a stray of the store's own, which Open would put back.
const replacedSuffix = ".replaced"

// HeldFiles finds the files of an open store that were deleted or replaced, and writes them again from their
// descriptors. Reads, entries and checkpoints go on meanwhile.
type HeldFiles struct {
	core      *core
	fs        *vfs.Tracker
	dir       string
	device    vfs.Device // of dir, when the store was opened
	files     *layerFiles
	meta      *metadata
	compactor *Compactor // it knows the disk's space

	restoring sync.Mutex // held while files are restored; taken first
	ended     bool       // the store is being closed; guarded by restoring

	mu    sync.Mutex // taken last
	lock  io.Closer  // of the store's folder; nil once it is released
	marks []func()   // see OnRestore
}

// LostFiles are files of an open store that were deleted or replaced.
type LostFiles struct {
	Names []string // relative to the store's folder
	Bytes uint64   // that they take, without the metadata
	// Vital is set if the store could not be opened again as it is. It does not need its lock or its markers for that.
	Vital bool
}

// Blocks returns the size of the files in blocks, and at least one for each.
func (l LostFiles) Blocks() uint64 { return max(l.Bytes/BlockSize, uint64(len(l.Names))) }

// Closed reports whether the store is closed.
func (h *HeldFiles) Closed() bool { return errors.Is(h.core.usable(), ErrClosed) }

// Failed reports whether the store has failed or is closed.
func (h *HeldFiles) Failed() bool { return h.core.usable() != nil }

// OnRestore adds a function that writes the caller's own small files in the store's folder again. It is called before
// lost files are restored, also by [Store.Close], and must not wait for the store.
func (h *HeldFiles) OnRestore(f func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.marks = append(h.marks, f)
}

// restoreMarks calls the functions that were registered with [HeldFiles.OnRestore]. They recreate the small files that
// other packages keep in the store's folder.
func (h *HeldFiles) restoreMarks() {
	h.mu.Lock()
	marks := h.marks
	h.mu.Unlock()
	for _, f := range marks {
		f()
	}
}

// Lost returns the files that were deleted or replaced. It costs two system calls for each file, and changes nothing.
func (h *HeldFiles) Lost() LostFiles {
	lost, _ := h.find()
	return lost
}

// find returns the store's files that were deleted or replaced while they were open. tracked has the open descriptors
// of those files, except for the metadata and the lock, which are restored in other ways.
func (h *HeldFiles) find() (lost LostFiles, tracked []vfs.Tracked) {
	if h.meta.lost() && !h.Closed() {
		lost.Names = append(lost.Names, metaName)
		lost.Vital = true
	}
	for _, f := range h.fs.Files() {
		if f.Detached() {
			name, _ := filepath.Rel(h.dir, f.Name()) // it is in that folder
			lost.Names = append(lost.Names, name)
			lost.Bytes += f.Allocated()
			tracked = append(tracked, f)
			lost.Vital = lost.Vital || filepath.Dir(name) == layersFolder
		}
	}
	if h.lockLost() {
		lost.Names = append(lost.Names, lockName)
	}
	return lost, tracked
}

func (h *HeldFiles) lockLost() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return vfs.Detached(filepath.Join(h.dir, lockName), h.lock)
}

// Restore durably writes the lost files again, and returns them. After an error some may be restored, and the call can
// be repeated. If the content of one is gone too, the others are restored, and then the store fails with
// [fault.Corrupt].
func (h *HeldFiles) Restore() (LostFiles, error) {
	h.restoring.Lock()
	defer h.restoring.Unlock()
	return h.restore(h.compactor.disk)
}

// RestoreInTurn writes the lost files again, like [HeldFiles.Restore]. It is for several stores on one disk, which must
// not copy data at the same time, because each would count on the same free space. So it holds turn, a lock that these
// stores share, while it copies data.
//
// It restores the folders before it waits for turn, because entries and checkpoints need them. [Store.Close] restores
// the files without waiting for turn.
func (h *HeldFiles) RestoreInTurn(turn sync.Locker) (LostFiles, error) {
	if h.Lost().Vital {
		h.restoring.Lock()
		if !h.ended {
			_ = h.prepare() // Restore tries again, and reports the error
		}
		h.restoring.Unlock()
		turn.Lock()
		defer turn.Unlock()
	}
	return h.Restore()
}

// restoreLast writes the deleted or replaced files again from their open descriptors, just before the store is closed.
// It ignores the disk's space reserve, because the content is gone once the descriptors are closed. A file whose
// content is already gone is no error here, because the next opening reports it.
func (h *HeldFiles) restoreLast() error {
	h.restoring.Lock()
	defer h.restoring.Unlock()
	lost, err := h.restore(nil)
	h.ended = true
	if err == nil || fault.CodeOf(err) == fault.Corrupt {
		return nil
	}
	return fmt.Errorf("close store in %s: %s was deleted or replaced, and cannot be written again: %w", h.dir, lost.Names[0], err)
}

// restore writes the store's deleted or replaced files again from their open descriptors, and returns them. The
// metadata come last, because they rely on the other files. disk limits the space that may be used, and nil means no
// limit. If the content of a file is gone, the store fails. The caller holds h.restoring.
func (h *HeldFiles) restore(disk Disk) (LostFiles, error) {
	if h.ended {
		return LostFiles{}, nil
	}
	lost, tracked := h.find()
	if len(lost.Names) == 0 {
		return lost, nil
	}
	if err := h.prepare(); err != nil { // first, because entries and checkpoints need the folders too
		return lost, err
	}
	h.restoreMarks()
	wrote := spaceCheck(disk, lost)
	if err := wrote(0); err != nil {
		return lost, err
	}

	var gone error
	for _, f := range h.withSharedChecksums(tracked) {
		err := f.Rewrite(wrote, func() error { return h.vacate(f.Name()) })
		switch {
		case errors.Is(err, vfs.ErrGone):
			gone = corrupt("%s is lost: %w", f.Name(), err)
		case err != nil:
			return lost, err
		default:
			h.files.label(f.Name())
		}
	}

	vacateMetadata := func() error {
		return errors.Join(
			h.vacate(filepath.Join(h.dir, metaName)),
			h.fs.RemoveAll(filepath.Join(h.dir, closedName)), // a marker that came with other metadata says nothing about ours
		)
	}
	err := errors.Join(gone, h.meta.restore(h.fs.FS, vacateMetadata))
	if fault.CodeOf(err) == fault.Corrupt {
		return lost, h.core.fail(err)
	}
	return lost, err
}

// spaceCheck returns a function to call after each piece of the lost files has been written again. That function
// accounts for the piece's bytes, and fails once the remaining bytes no longer fit above the disk's reserve. The check
// is repeated because guests and other work take space meanwhile. Nothing is checked if disk is nil, or if only the
// lock and marker files are lost.
func spaceCheck(disk Disk, lost LostFiles) func(wrote int) error {
	left := lost.Bytes
	return func(wrote int) error {
		if disk == nil || !lost.Vital {
			return nil
		}
		disk.Wrote(wrote)
		left -= min(left, uint64(wrote))
		// If a file has grown since it was measured, left reaches zero too early. So require space for at least one
		// more piece.
		if max(left, uint64(wrote)) > disk.SpareBackground() {
			mebibytes := (lost.Bytes + 1<<20 - 1) >> 20 // rounded up
			return fault.New(fault.NoSpace, "the disk has no space for another %d MiB", mebibytes)
		}
		return nil
	}
}

// prepare creates the store's folders and its lock file again if they were deleted. It fails if the folder is no longer
// on the filesystem on which the store was opened.
func (h *HeldFiles) prepare() error {
	device, err := vfs.DeviceOf(h.dir)
	if err != nil {
		return err
	}
	if device != h.device {
		return errors.New("the file system of the copy is no longer mounted there")
	}
	if err := h.fs.MkdirAll(filepath.Join(h.dir, layersFolder)); err != nil {
		return err
	}
	if h.lockLost() {
		lock, err := takeLock(h.fs, h.dir) // it fails if another store has been opened in the folder
		if err != nil {
			return err
		}
		_ = h.replaceLock(lock) // the old one locks nothing
	}
	return errors.Join(h.fs.SyncDir(h.dir), h.fs.SyncDir(filepath.Dir(h.dir)))
}

// withSharedChecksums returns the files to write again, in order: the lost files, and some checksum files that are not
// lost.
//
// A layer's data file and checksum file may be shared with another directory by hard links. A data file that is written
// again is no longer shared, and the store then assumes that it may change the checksum file too (see layer.shared). So
// a shared checksum file is also written again if its data file is lost. The checksum files of lost data files come
// first.
func (h *HeldFiles) withSharedChecksums(lost []vfs.Tracked) (all []vfs.Tracked) {
	numbers := map[uint32]bool{} // of the lost data files
	for _, f := range lost {
		if name := filepath.Base(f.Name()); strings.Contains(name, layerSuffix) {
			numbers[fileNumber(name)] = true
		}
	}
	for _, f := range h.fs.Files() {
		if name := filepath.Base(f.Name()); strings.Contains(name, checksumSuffix) && numbers[fileNumber(name)] {
			if linked, _ := h.fs.Linked(f.Name()); linked || slices.Contains(lost, f) {
				all = append(all, f)
			}
		}
	}
	others := slices.DeleteFunc(lost, func(f vfs.Tracked) bool { return slices.Contains(all, f) })
	return append(all, others...)
}

// vacate frees the name path, so that a lost file of a layer or the lost metadata can be written there again. If
// another file has taken that name, it is kept under a new name in the layers' folder, and is listed by [Store.Strays].
// It is not deleted, because it may be another layer's file, or an operator's only backup.
func (h *HeldFiles) vacate(path string) error {
	name := filepath.Base(path)
	folder := filepath.Join(h.dir, layersFolder)
	if there, err := h.fs.Exists(path); err != nil || !there {
		return err
	}
	if name != metaName && filepath.Dir(path) != folder { // neither the metadata nor a layer's file
		return nil
	}
	// The file has another hard link, so its content survives when this name is overwritten.
	if linked, _ := h.fs.Linked(path); linked {
		return nil
	}
	kept := filepath.Join(folder, name+replacedSuffix)
	if err := h.fs.Rename(path, kept); err != nil {
		return err
	}
	if err := h.files.renameToStray(kept); err != nil {
		return err
	}
	h.files.addStray(filepath.Base(kept) + straySuffix)
	return nil
}

// replaceLock releases the store's lock, and keeps another one in its place.
func (h *HeldFiles) replaceLock(lock io.Closer) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	old := h.lock
	h.lock = lock
	return old.Close()
}

func (h *HeldFiles) unlock() error { return h.replaceLock(nil) }
