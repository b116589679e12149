package replayer

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// layerReads counts the bytes that are read from layers.
type layerReads struct {
	vfs.FS
	data, checksums atomic.Uint64
}

func (r *layerReads) Open(name string) (vfs.File, error)   { return r.counted(name, r.FS.Open) }
func (r *layerReads) Create(name string) (vfs.File, error) { return r.counted(name, r.FS.Create) }

func (r *layerReads) counted(name string, open func(string) (vfs.File, error)) (vfs.File, error) {
	file, err := open(name)
	if err != nil || !strings.Contains(name, "/layers/") {
		return file, err
	}
	if strings.Contains(filepath.Base(name), ".sum") {
		return countedLayer{file, &r.checksums}, nil
	}
	return countedLayer{file, &r.data}, nil
}

func (r *layerReads) reset() {
	r.data.Store(0)
	r.checksums.Store(0)
}

// demand fails the test unless a side has read exactly so much data, and few checksums.
func (r *layerReads) demand(p *party, side string, data uint64) {
	p.t.Helper()
	// A checkpoint may come at any time, and reads the page of a layer into which it writes pending checksums.
	most := data/100 + uint64(p.layerFiles())*store.BlockSize
	if read, sums := r.data.Load(), r.checksums.Load(); read != data || sums > most {
		p.t.Errorf("%s has read %d bytes of data and %d of checksums, not %d and at most %d", side, read, sums, data, most)
	}
}

type countedLayer struct {
	vfs.File
	bytes *atomic.Uint64
}

func (f countedLayer) ReadAt(p []byte, off int64) (int, error) {
	f.bytes.Add(uint64(len(p)))
	return f.File.ReadAt(p, off)
}

// metered is a pair whose reads are counted. Its image disk0 is full.
type metered struct {
	east, west           *party
	eastReads, westReads *layerReads
	size, objects        uint64
	random               *rand.ChaCha8
}

func newMetered(t *testing.T, size, objectSize uint64) *metered {
	t.Helper()
	m := &metered{eastReads: &layerReads{FS: vfs.OS()}, westReads: &layerReads{FS: vfs.OS()}, size: size, objects: size / objectSize}
	m.random = rand.NewChaCha8([32]byte{1})
	m.east, m.west = newPair(t)
	m.east.fs, m.west.fs = m.eastReads, m.westReads
	m.east.restartOwner()
	m.west.restartFollower()
	m.east.own("")
	must(m.east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: size, ObjectSize: objectSize})
	for off := uint64(0); off < size; off += 1 << 20 {
		m.write("disk0", 1<<20, off)
	}
	m.west.follow()
	m.west.replaying()
	return m
}

func (m *metered) write(image string, length, off uint64) {
	data := make([]byte, length)
	_, _ = m.random.Read(data)
	m.east.write(image, data, off)
}

// touch changes one block of every object, and returns how many bytes that is.
func (m *metered) touch(image string, block int) uint64 {
	for object := range m.objects {
		m.write(image, store.BlockSize, object*(m.size/m.objects)+uint64(block)*store.BlockSize)
	}
	return m.objects * store.BlockSize
}

func (m *metered) snapshot(n int) {
	must(m.east, api.SnapCreate, api.SnapRequest{Image: "disk0", Snapshot: fmt.Sprint("s", n)})
}

// clones makes clones of a new snapshot, and returns their names.
func (m *metered) clones(count int) (names []string) {
	m.snapshot(0)
	must(m.east, api.SnapProtect, api.SnapRequest{Image: "disk0", Snapshot: "s0"})
	for i := range count {
		names = append(names, fmt.Sprint("clone", i))
		must(m.east, api.ImageClone, api.ImageCloneRequest{Image: "disk0", Snapshot: "s0", NewName: names[i]})
	}
	return names
}

// costs demands that a verification finds nothing, and that each side reads so many bytes of data, and their checksums.
func (m *metered) costs(atEast, atWest uint64) api.Verified {
	t := m.east.t
	t.Helper()
	m.west.levelWith(m.east)
	m.eastReads.reset()
	m.westReads.reset()
	v := m.west.sound(nil)
	m.eastReads.demand(m.east, "east", atEast)
	m.westReads.demand(m.west, "west", atWest)
	if job := m.west.job(events.JobVerify, events.JobIsConcluded); v.Bytes != atWest || job.End != atWest {
		t.Errorf("it reports %d bytes and its job %d, not %d", v.Bytes, job.End, atWest)
	}
	return v
}

// levelWith waits until a follower has applied all that an owner has logged. It reads no data.
func (p *party) levelWith(owner *party) {
	p.t.Helper()
	sitetest.Eventually(p.t, "the follower is level", func() bool {
		at := must(owner, api.DirectoryStatus, api.Nothing{})
		return at.Applied.Same(at.Position) && must(p, api.DirectoryStatus, api.Nothing{}).Applied.Same(at.Position)
	})
}

func TestVerifyOfUnchangedSnapshotsReadsTheDataOnce(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	m := newMetered(t, 32<<20, store.ObjectSizeDefault)
	for i := range 30 {
		m.snapshot(i)
	}
	if v := m.costs(m.size, m.size); v.Objects != 31*m.objects {
		t.Errorf("%d objects were compared", v.Objects)
	}
	m.costs(m.size, m.size) // nothing is remembered from one to the next
}

func TestVerifyReadsOnlyTheBlocksThatSnapshotsChange(t *testing.T) {
	t.Parallel()
	m := newMetered(t, 2<<20, 64<<10)
	stored := m.size
	for i := range 32 {
		if m.snapshot(i); i%8 == 0 {
			stored += m.touch("disk0", i/8)
		}
	}
	if v := m.costs(stored, stored); v.Objects != 33*m.objects {
		t.Errorf("%d objects were compared", v.Objects)
	}
}

func TestVerifyReadsTheParentOfClonesOnce(t *testing.T) {
	t.Parallel()
	m := newMetered(t, 4<<20, 1<<20)
	clones := m.clones(10)
	m.costs(m.size, m.size)
	stored := m.size
	for i, clone := range clones {
		stored += m.touch(clone, i)
	}
	m.costs(stored, stored)
}

// East has merged the layers of removed snapshots and copied the data of a flattened clone. West has not.
func TestVerifyOfLayersThatAreMergedDifferently(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	m := newMetered(t, 4<<20, 1<<20)
	defer m.west.follower.followers.Get(m.west.id).Status.Copy().Store.Compactor().PinLayers()()
	clone := m.clones(1)[0]
	stored := m.size
	for i := 1; i <= 4; i++ {
		stored += m.touch("disk0", i)
		m.snapshot(i)
	}
	for i := 1; i <= 3; i++ {
		must(m.east, api.SnapRemove, api.SnapRequest{Image: "disk0", Snapshot: fmt.Sprint("s", i)})
	}
	must(m.east, api.ImageFlatten, api.ImageRequest{Image: clone})
	sitetest.Eventually(t, "east has merged and copied", func() bool {
		return m.east.layerFiles() == 3 && must(m.east, api.ImageInfo, api.ImageRequest{Image: clone}).UsedBytes == m.size
	})
	m.costs(stored+m.size, stored)
	if files := m.west.layerFiles(); files != 5 {
		t.Errorf("west has %d written layers", files)
	}
}

func (p *party) layerFiles() int {
	names, _ := filepath.Glob(filepath.Join(p.at.Node.ReplicaDir(p.id), "layers", "*.img")) // the pattern is valid
	return len(names)
}
