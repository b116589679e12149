package vfstest

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"tidemark/internal/base/vfs"
)

// Crash is a filesystem that can simulate a power cut. It is for tests with small files.
//
// The files really exist, so that code that bypasses [vfs.FS] can open them. For files that are opened through Crash, it
// also records the durable state (content up to the last Sync, names up to the last SyncDir) and the changes since.
// [Crash.Image] writes a folder that a power cut could have left.
type Crash struct {
	vfs.FS
	mu      sync.Mutex
	before  func(Op)            // guarded by mu
	count   map[OpKind]int      // guarded by mu
	live    map[string]*inode   // guarded by mu
	durable map[string]*inode   // guarded by mu
	names   map[string][]nameOp // by folder, since its last SyncDir; guarded by mu
}

// inode is a file apart from its names.
type inode struct {
	durable *content
	pending []change
}

// nameOp binds names to inodes atomically; a nil inode removes the name. A rename changes two names.
type nameOp struct {
	names  []string
	inodes []*inode
}

// NewCrash wraps a filesystem whose names are those of the operating system. Before
// each write, punch, zeroing, truncation, sync and change of names, before is called
// if it is not nil; it may call [Crash.Image], and must not touch files otherwise.
func NewCrash(fsys vfs.FS, before func(Op)) *Crash {
	return &Crash{
		FS: fsys, before: before,
		count:   make(map[OpKind]int),
		live:    make(map[string]*inode),
		durable: make(map[string]*inode),
		names:   make(map[string][]nameOp),
	}
}

// beforeOp counts an operation, and calls the hook of [NewCrash] without holding mu.
func (c *Crash) beforeOp(kind OpKind, name string) {
	c.mu.Lock()
	c.count[kind]++
	op := Op{kind, name, c.count[kind]}
	c.mu.Unlock()
	if c.before != nil {
		c.before(op)
	}
}

// Open implements [vfs.FS].
func (c *Crash) Open(name string) (vfs.File, error) {
	f, err := c.FS.Open(name)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	n := c.live[name]
	if n == nil { // it existed before c, so its content counts as durable
		if n, err = load(f); err != nil {
			return nil, errors.Join(err, f.Close())
		}
		c.live[name], c.durable[name] = n, n
	}
	return &crashFile{f, c, n, name}, nil
}

func load(f vfs.File) (*inode, error) {
	size, err := f.Size()
	if err != nil {
		return nil, err
	}
	data := make([]byte, size)
	if n, err := f.ReadAt(data, 0); int64(n) != size {
		return nil, err
	}
	n := &inode{durable: newContent()}
	change{kind: OpWrite, length: size, data: data}.apply(n.durable, always)
	return n, nil
}

func always() bool { return true }

// Create implements [vfs.FS].
func (c *Crash) Create(name string) (vfs.File, error) {
	c.beforeOp(OpCreate, name)
	if exists, err := c.Exists(name); err != nil || exists {
		return c.Open(name)
	}
	f, err := c.FS.Create(name)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	n := &inode{durable: newContent()}
	c.changeNames(nameOp{[]string{name}, []*inode{n}})
	return &crashFile{f, c, n, name}, nil
}

// changeNames applies a change of names to the live state, and records it as not yet durable. c.mu is held.
func (c *Crash) changeNames(op nameOp) {
	op.applyTo(c.live)
	dir := filepath.Dir(op.names[0])
	c.names[dir] = append(c.names[dir], op)
}

func (op nameOp) applyTo(names map[string]*inode) {
	for i, name := range op.names {
		if op.inodes[i] == nil {
			delete(names, name)
		} else {
			names[name] = op.inodes[i]
		}
	}
}

// Remove implements [vfs.FS].
func (c *Crash) Remove(name string) error {
	c.beforeOp(OpRemove, name)
	if err := c.FS.Remove(name); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.live[name] != nil {
		c.changeNames(nameOp{[]string{name}, []*inode{nil}})
	}
	return nil
}

// RemoveAll implements [vfs.FS]. It removes the files one by one. The removals become durable when dir's parent is synced.
func (c *Crash) RemoveAll(dir string) error {
	c.mu.Lock()
	names := slices.Sorted(maps.Keys(c.live))
	c.mu.Unlock()
	for _, name := range names {
		if name != dir && !isBelow(name, dir) {
			continue
		}
		if err := c.Remove(name); err != nil {
			return err
		}
	}
	if err := c.FS.RemoveAll(dir); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, folder := range slices.Sorted(maps.Keys(c.names)) {
		if folder == dir || isBelow(folder, dir) {
			parent := filepath.Dir(dir)
			c.names[parent] = append(c.names[parent], c.names[folder]...)
			delete(c.names, folder)
		}
	}
	return nil
}

func isBelow(name, dir string) bool { return strings.HasPrefix(name, dir+string(filepath.Separator)) }

// Rename implements [vfs.FS]. Both names must be in one folder.
func (c *Crash) Rename(from, to string) error {
	c.beforeOp(OpRename, from)
	if err := c.FS.Rename(from, to); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := c.live[from]; n != nil {
		c.changeNames(nameOp{[]string{from, to}, []*inode{nil, n}})
	}
	return nil
}

// Link implements [vfs.FS].
func (c *Crash) Link(from, to string) error {
	c.beforeOp(OpCreate, to)
	if err := c.FS.Link(from, to); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := c.live[from]; n != nil {
		c.changeNames(nameOp{[]string{to}, []*inode{n}})
	}
	return nil
}

// SyncDir implements [vfs.FS].
func (c *Crash) SyncDir(dir string) error {
	c.beforeOp(OpSyncDir, dir)
	if err := c.FS.SyncDir(dir); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, op := range c.names[dir] {
		op.applyTo(c.durable)
	}
	delete(c.names, dir)
	return nil
}

// Image writes into the folder dst a state of the folder root that a power cut at this time could have left. All
// durable changes are in it. For the others, rng chooses which are kept, dropped or torn between sectors, and in which
// order they reached the disk. Files that were not opened through c are copied as they are.
func (c *Crash) Image(root, dst string, rng *rand.Rand) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	names := make(map[string]*inode, len(c.durable))
	for name, n := range c.durable {
		names[name] = n
	}
	for _, dir := range slices.Sorted(maps.Keys(c.names)) {
		for _, op := range c.names[dir] {
			if rng.IntN(2) == 0 {
				op.applyTo(names)
			}
		}
	}
	if err := c.copyOthers(root, dst); err != nil {
		return fmt.Errorf("copy untracked files: %w", err)
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		rel, err := filepath.Rel(root, name)
		if err != nil || !filepath.IsLocal(rel) {
			continue
		}
		target := filepath.Join(dst, rel)
		if err := os.MkdirAll(filepath.Dir(target), 0o750); err != nil { // it was removed, perhaps not durably
			return err
		}
		if err := names[name].afterPowerCut(rng).writeTo(target); err != nil {
			return fmt.Errorf("write crash image of %s: %w", name, err)
		}
	}
	return nil
}

// copyOthers makes the folders, and copies the files that are not tracked.
func (c *Crash) copyOthers(root, dst string) error {
	return filepath.WalkDir(root, func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(root, name)
		if err != nil {
			return err
		}
		target := filepath.Join(dst, rel)
		if d.IsDir() {
			return os.MkdirAll(target, 0o750)
		}
		if c.live[name] != nil || c.durable[name] != nil {
			return nil
		}
		data, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		return os.WriteFile(target, data, 0o600)
	})
}

// afterPowerCut returns a possible content of the file after a power cut.
func (n *inode) afterPowerCut(rng *rand.Rand) *content {
	out := n.durable.clone()
	order := slices.Clone(n.pending)
	if rng.IntN(2) == 0 {
		rng.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
	}
	// How much survives differs from cut to cut: nearly all, nearly nothing, a mix.
	kept := rng.IntN(101)
	for _, g := range order {
		switch {
		case rng.IntN(4) == 0:
			g.apply(out, func() bool { return rng.IntN(2) == 0 })
		case rng.IntN(100) < kept:
			g.apply(out, always)
		}
	}
	return out
}

func (c *content) writeTo(name string) error {
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	err = f.Truncate(c.size)
	for i, page := range c.pages {
		if n := min(pageSize, c.size-i*pageSize); err == nil && n > 0 {
			_, err = f.WriteAt(page[:n], i*pageSize)
		}
	}
	return errors.Join(err, f.Close())
}

type crashFile struct {
	vfs.File
	fs   *Crash
	node *inode
	name string
}

// record adds a change to the pending ones, and calls run to make it in the real file.
func (f *crashFile) record(g change, run func() error) error {
	f.fs.beforeOp(g.kind, f.name)
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	g.data = slices.Clone(g.data)
	f.node.pending = append(f.node.pending, g)
	return run()
}

func (f *crashFile) WriteAt(p []byte, off int64) (n int, err error) {
	g := change{kind: OpWrite, off: off, length: int64(len(p)), data: p}
	err = f.record(g, func() error { n, err = f.File.WriteAt(p, off); return err })
	return n, err
}

// WriteVector implements [vfs.File]: each piece reaches the disk by itself, or does not.
func (f *crashFile) WriteVector(pieces [][]byte, off int64) error {
	for _, p := range pieces {
		if _, err := f.WriteAt(p, off); err != nil {
			return err
		}
		off += int64(len(p))
	}
	return nil
}

// StartWriteback implements [vfs.File]. It does nothing: unsynced data may reach the disk anyway.
func (f *crashFile) StartWriteback(int64, int64) {}

// AwaitWriteback implements [vfs.File].
func (f *crashFile) AwaitWriteback(int64, int64) error { return nil }

func (f *crashFile) Truncate(size int64) error {
	return f.record(change{kind: OpTruncate, off: size}, func() error { return f.File.Truncate(size) })
}

func (f *crashFile) PunchHole(off, length int64) error {
	g := change{kind: OpPunchHole, off: off, length: length}
	return f.record(g, func() error { return f.File.PunchHole(off, length) })
}

func (f *crashFile) ZeroRange(off, length int64) error {
	g := change{kind: OpZeroRange, off: off, length: length}
	return f.record(g, func() error { return f.File.ZeroRange(off, length) })
}

func (f *crashFile) Sync() error {
	f.fs.beforeOp(OpSync, f.name)
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	// The file itself is not synced: only [Crash.Image] cuts the power here.
	for _, g := range f.node.pending {
		g.apply(f.node.durable, always)
	}
	f.node.pending = nil
	return nil
}

const (
	pageSize   = 4096
	sectorSize = 512 // the unit that a disk writes atomically
)

// content is a sparse file in memory. Pages are never changed once shared by a clone.
type content struct {
	size  int64
	pages map[int64]*[pageSize]byte
}

func newContent() *content { return &content{pages: make(map[int64]*[pageSize]byte)} }

func (c *content) clone() *content { return &content{c.size, maps.Clone(c.pages)} }

// fill writes data, or zeroes when data is nil, at [off, off+length).
func (c *content) fill(off, length int64, data []byte) {
	for done := int64(0); done < length; {
		at := off + done
		within := at % pageSize
		n := min(pageSize-within, length-done)
		var page [pageSize]byte
		if old := c.pages[at/pageSize]; old != nil {
			page = *old
		}
		if data == nil {
			clear(page[within : within+n])
		} else {
			copy(page[within:within+n], data[done:done+n])
		}
		c.pages[at/pageSize] = &page
		done += n
	}
}

func (c *content) truncate(size int64) {
	if size < c.size {
		for i := range c.pages {
			if i*pageSize >= size {
				delete(c.pages, i)
			}
		}
		if rest := size % pageSize; rest != 0 && c.pages[size/pageSize] != nil {
			c.fill(size, pageSize-rest, nil)
		}
	}
	c.size = size
}

// change is one operation on a file's content.
type change struct {
	kind   OpKind // OpWrite, OpTruncate, OpPunchHole or OpZeroRange
	off    int64  // for OpTruncate the new size
	length int64
	data   []byte // for OpWrite
}

// apply applies the change to c sector by sector, and skips the sectors for which keep returns false. A truncation
// counts as one sector.
func (g change) apply(c *content, keep func() bool) {
	if g.kind == OpTruncate {
		if keep() {
			c.truncate(g.off)
		}
		return
	}
	end := g.off + g.length
	if g.kind == OpPunchHole {
		end = min(end, c.size)
	}
	for at := g.off; at < end; {
		from, kept := at, false
		for at < end { // a run of sectors that are kept
			kept = keep()
			if !kept {
				break
			}
			at = min((at/sectorSize+1)*sectorSize, end)
		}
		if at > from {
			var data []byte
			if g.data != nil {
				data = g.data[from-g.off : at-g.off]
			}
			c.fill(from, at-from, data)
			c.size = max(c.size, at)
		}
		if !kept {
			at = min((at/sectorSize+1)*sectorSize, end)
		}
	}
}
