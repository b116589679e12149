package kernel

import (
	"cmp"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// dirtyNames has the unsynced changes to the names of a disk, the oldest first.
//
// A sync makes the name of its file or folder durable, and the names in that folder. It takes along the earlier changes on
// which those depend, but no others. That is the least that ext4, XFS and btrfs have in common.
type dirtyNames struct {
	changes []*nameChange
	// removed has the files whose last name is gone, by inode, for as long as a change may bring one back.
	removed map[uint64]*removedFile
}

// nameChange gives a path a new meaning: a new file or folder, another name of source, or none.
type nameChange struct {
	path, source string
	renames      bool            // so the name source is gone
	old          *syscall.Stat_t // what path meant before, or nil
	durable      bool
	periods      int // of writeback that have passed
}

type removedFile struct {
	content
	periods int
}

// beforeChange saves what a change is about to destroy. It returns what to call if the change succeeds.
func (d *dirtyNames) beforeChange(c nameChange) (done func()) {
	var old syscall.Stat_t
	var removed *removedFile
	if syscall.Lstat(c.path, &old) == nil {
		c.old = &old
	}
	if c.old != nil && old.Mode&syscall.S_IFMT == syscall.S_IFREG && old.Nlink == 1 {
		removed = &removedFile{content: content{old.Size, map[int64][]byte{}}}
		removed.read(c.path, 0, old.Size)
	}
	return func() {
		d.changes = append(d.changes, &c)
		if d.removed == nil {
			d.removed = map[uint64]*removedFile{}
		}
		if removed != nil {
			d.removed[old.Ino] = removed
		}
	}
}

// contains reports whether a path is a folder, or lies below it.
func contains(folder, path string) bool {
	rest, found := strings.CutPrefix(path, folder)
	return found && folder != "" && (rest == "" || rest[0] == '/')
}

func (c *nameChange) dependsOn(earlier *nameChange) bool {
	for _, a := range []string{c.path, c.source} {
		for _, b := range []string{earlier.path, earlier.source} {
			if contains(a, b) || contains(b, a) {
				return true
			}
		}
	}
	return false
}

// beginSync returns what to call when the sync has ended.
func (d *dirtyNames) beginSync(fd int) (synced func()) {
	if len(d.changes) == 0 {
		return func() {}
	}
	path, err := os.Readlink(descriptorPath(fd))
	must(err)
	covered := slices.DeleteFunc(slices.Clone(d.changes), func(c *nameChange) bool {
		inFolder := filepath.Dir(c.path) == path || c.renames && filepath.Dir(c.source) == path
		return !inFolder && !contains(c.path, path)
	})
	return func() { d.save(func(c *nameChange) bool { return slices.Contains(covered, c) }) }
}

// save makes some changes durable, and those on which they depend.
func (d *dirtyNames) save(chosen func(*nameChange) bool) {
	var saved []*nameChange
	for _, c := range slices.Backward(d.changes) {
		if c.durable = chosen(c) || slices.ContainsFunc(saved, func(later *nameChange) bool { return later.dependsOn(c) }); c.durable {
			saved = append(saved, c)
		}
	}
	d.changes = slices.DeleteFunc(d.changes, func(c *nameChange) bool { return c.durable })
}

// age lets one period of writeback pass.
func (d *dirtyNames) age() {
	for _, c := range d.changes {
		c.periods++
	}
	d.changes = slices.DeleteFunc(d.changes, func(c *nameChange) bool { return c.periods > writebackPeriods })
	for inode, f := range d.removed {
		if f.periods++; f.periods > writebackPeriods {
			delete(d.removed, inode)
		}
	}
}

// undo leaves the oldest changes, and calls moved for each file that returns under another inode.
func (d *dirtyNames) undo(folder string, kept int, moved func(from, to uint64)) (lost []string, err error) {
	defer func() { *d = dirtyNames{} }()
	returned := map[uint64]uint64{}
	for _, c := range slices.Backward(d.changes[kept:]) {
		if c.renames {
			lost, err = append(lost, c.path+": its renaming from "+c.source), os.Rename(c.path, c.source)
		} else if c.old == nil {
			lost, err = append(lost, c.path+": its creation"), os.RemoveAll(c.path)
		}
		if err == nil && c.old != nil {
			lost, err = append(lost, c.path+": its removal"), d.bringBack(folder, c.path, c.old, returned)
		}
		if err != nil {
			return lost, err
		}
	}
	for from, to := range returned {
		moved(from, to)
	}
	return lost, nil
}

// bringBack gives a path its old meaning. returned has the new inodes of the files that were brought back.
func (d *dirtyNames) bringBack(folder, path string, old *syscall.Stat_t, returned map[uint64]uint64) error {
	mode := fs.FileMode(old.Mode).Perm()
	if old.Mode&syscall.S_IFMT == syscall.S_IFDIR {
		return os.Mkdir(path, mode)
	}
	if f := d.removed[old.Ino]; f != nil && returned[old.Ino] == 0 {
		var stat syscall.Stat_t
		_, err := f.write(path, mode, func() bool { return false })
		err = cmp.Or(err, syscall.Stat(path, &stat))
		returned[old.Ino] = stat.Ino
		return err
	}
	return eachFile(folder, func(other string, inode uint64) error { // a socket or a symbolic link stays away
		if inode != cmp.Or(returned[old.Ino], old.Ino) {
			return nil
		}
		return cmp.Or(os.Link(other, path), fs.SkipAll)
	})
}
