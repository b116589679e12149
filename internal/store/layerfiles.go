package store

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

const (
	// freshSuffix names an empty marker file that accompanies a layer's file until the first checkpoint that names the
	// file is complete.
	freshSuffix = ".new"
	// straySuffix is added to the names of unknown files: see [Store.Strays].
	straySuffix = ".stray"
)

// layerFiles is the filesystem in which layers create their files. It gives each new file a marker, which shows that
// the metadata do not name it yet. The metadata alone cannot prove that a file is unused, because they may be a backup
// that is older than the file.
type layerFiles struct {
	vfs.FS
	dir    string   // of the store
	next   uint32   // number of the next file; guarded by core.applying
	strays []string // see [Store.Strays]; never changed once opened

	mu    sync.Mutex
	fresh []string // marker files; guarded by mu
}

// Create implements [vfs.FS].
func (f *layerFiles) Create(name string) (vfs.File, error) {
	mark, err := f.FS.Create(name + freshSuffix)
	if err == nil {
		err = mark.Close()
	}
	if err != nil {
		return nil, err
	}
	f.mu.Lock()
	f.fresh = append(f.fresh, name+freshSuffix)
	f.mu.Unlock()
	return f.FS.Create(name)
}

// takeFresh returns the markers created since its last call.
func (f *layerFiles) take() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	fresh := f.fresh
	f.fresh = nil
	return fresh
}

// clearMarkers durably removes markers. It must run after the metadata name their files, or a crash in between would
// leave strays.
func (f *layerFiles) settle(fresh []string) error {
	for _, mark := range fresh {
		if err := f.Remove(mark); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("settle a new file of a layer: %w", err)
		}
	}
	return f.syncNames(fresh)
}

// syncNames syncs the layers' folder if any file is new.
func (f *layerFiles) syncNames(fresh []string) error {
	if len(fresh) == 0 {
		return nil
	}
	if err := f.SyncDir(filepath.Join(f.dir, layersFolder)); err != nil {
		return fmt.Errorf("sync the names of layers: %w", err)
	}
	return nil
}

// fileNumber returns the number in the name of a layer's file, zero if it is none.
func fileNumber(name string) uint32 {
	digits, rest, _ := strings.Cut(name, layerSuffix)
	number, err := strconv.ParseUint(digits, 10, 32)
	if err != nil || rest != "" && rest[0] != '.' {
		return 0
	}
	return uint32(number)
}

// folder is the content of the layers' folder when a store is opened.
type folder struct {
	names []string
	known map[string]bool // the files that the metadata name
	next  uint32          // the next file number according to the metadata
}

// leftover reports whether a file that the metadata do not name is certainly unused: no complete checkpoint ever named
// it, or its layer was deleted. That also holds for newer metadata, because numbers are never reused.
func (f folder) leftover(name string) bool {
	if slices.Contains(f.names, name+freshSuffix) {
		return true
	}
	number := fileNumber(name)
	return number > 0 && number < f.next && !f.known[strconv.FormatUint(uint64(number), 10)+layerSuffix]
}

// cleanUp removes the files left over from a crash, and renames other unknown files to strays. No new file gets the
// number of a stray.
func (f *layerFiles) tidy(layers map[LayerID]*layer) error {
	dir := filepath.Join(f.dir, layersFolder)
	names, err := f.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("list layers: %w", err)
	}
	found := folder{names: names, known: make(map[string]bool, len(layers)), next: f.next}
	for _, l := range layers {
		for _, name := range l.file.Names() {
			found.known[filepath.Base(name)] = true
		}
	}
	var marks []string
	for _, name := range names {
		switch {
		case found.known[name]:
		case strings.HasSuffix(name, freshSuffix):
			marks = append(marks, filepath.Join(dir, name)) // removed last: without its marker a file would be kept
		case strings.HasSuffix(name, straySuffix):
			f.strays = append(f.strays, name)
		case found.leftover(name):
			err = f.Remove(filepath.Join(dir, name))
		default:
			err = f.putAside(filepath.Join(dir, name))
			f.strays = append(f.strays, name+straySuffix)
		}
		if err != nil {
			return fmt.Errorf("tidy the files of layers: %w", err)
		}
	}
	for _, name := range f.strays {
		f.next = max(f.next, fileNumber(name)+1)
	}
	return f.settle(marks)
}

// renameToStray gives a file the stray suffix. An existing stray of that name gets a further suffix, so that openLarge
// restores the newest.
func (f *layerFiles) putAside(path string) error {
	aside := path + straySuffix
	there, err := f.Exists(aside)
	if err == nil && there {
		err = f.putAside(aside)
	}
	if err != nil {
		return err
	}
	return f.Rename(path, aside)
}

// openLarge opens a layer's file. It restores parts that were renamed to strays while older metadata were in use.
func (f *layerFiles) openLarge(record layerRecord) (*vfs.Large, error) {
	path := layerPath(f.dir, record.number)
	file, err := vfs.OpenLarge(f, path, record.layout)
	for missing := (*fs.PathError)(nil); errors.As(err, &missing) && errors.Is(err, fs.ErrNotExist); {
		if failed := f.Rename(missing.Path+straySuffix, missing.Path); errors.Is(failed, fs.ErrNotExist) {
			break
		} else if failed != nil {
			return nil, failed
		}
		file, err = vfs.OpenLarge(f, path, record.layout)
	}
	return file, err
}

// removeFiles removes the files of layers whose deletion is committed. Errors are ignored, because Open removes
// leftover files.
func (f *layerFiles) bury(doomed []*layer) {
	for _, l := range doomed {
		_ = l.file.Close()
		for _, name := range l.file.Names() {
			_ = f.Remove(name)
		}
	}
}

// checkLargest checks that the filesystem could hold a fully written image of a size. Entries are not checked with it,
// because other copies may have a higher limit.
func (f *layerFiles) checkLargest(size uint64) error {
	if err := vfs.CheckLarge(f.FS, f.dir, size); err != nil {
		return fault.New(fault.NoSpace, "an image of %d bytes: %w", size, err)
	}
	return nil
}
