package e2e_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"tidemark/internal/base/wait"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/nbd/wire"
	"tidemark/internal/store"
)

// The image is divided among some guests. Each part ends with a quiet block, which its guest neither reads nor writes.
const (
	rotDirectory  = "vms/rot"
	rotImage      = rotDirectory + "/disk"
	rotGuests     = 4
	rotPartBlocks = 256
	rotBlocks     = rotGuests * rotPartBlocks
	rotRequestMax = 12 // blocks
)

func rotQuietBlock(random *rand.Rand) uint64 { return (1+random.Uint64N(rotGuests))*rotPartBlocks - 1 }

// isWrittenInPart reports whether changes may begin or end inside a block.
func isWrittenInPart(block uint64) bool { return block%2 == 0 }

// rotPairsOf returns different blocks, none of them quiet. Both of a pair are written in part, or neither.
func rotPairsOf(random *rand.Rand) (pairs [][2]uint64) {
	var single [2][]uint64
	for _, n := range random.Perm(rotBlocks) {
		if (n+1)%rotPartBlocks == 0 {
			continue
		}
		if single[n%2] = append(single[n%2], uint64(n)); len(single[n%2]) == 2 {
			pairs, single[n%2] = append(pairs, [2]uint64(single[n%2])), nil
		}
	}
	return pairs[:rotPairs]
}

func blockOf(content []byte, block uint64) []byte {
	return content[block*store.BlockSize:][:store.BlockSize]
}

func isEIO(err error) bool {
	var errno nbdclient.Errno
	return errors.As(err, &errno) && errno == wire.EIO
}

// rotCopy is the files of one node's copy.
type rotCopy struct {
	site   *site
	folder string
}

func newRotCopy(s *site) *rotCopy {
	return &rotCopy{s, filepath.Join(s.data(), "replicas", string(s.directoryID(rotDirectory)), "layers")}
}

// layers returns the layers for which match is true.
func (c *rotCopy) layers(match func(rotLayer) bool) (all []rotLayer) {
	names, _ := filepath.Glob(filepath.Join(c.folder, "*.img")) // the pattern is valid
	for _, name := range names {
		if l := (rotLayer{c.site.t, strings.TrimSuffix(name, ".img")}); match(l) {
			all = append(all, l)
		}
	}
	return all
}

// awaitStored waits until the files of a layer have a block and its checksum, and returns all such layers.
func (c *rotCopy) awaitStored(block uint64, data []byte) (layers []rotLayer) {
	awaitEvery(c.site.t, fastPoll, waitTimeout, fmt.Sprintf("%s stores block %d", c.site.node(), block), func() error {
		layers = c.layers(func(l rotLayer) bool {
			return bytes.Equal(l.data(block), data) && l.checksum(block) == store.ChecksumOf(block, data)
		})
		return unless(len(layers) > 0, "no layer has it")
	})
	return layers
}

// damage damages the first of two blocks, or both, in one of the layers that have data there. old is a former content of
// the first.
func (c *rotCopy) damage(random *rand.Rand, pair [2]uint64, old []byte) {
	a, b, zeroes := pair[0], pair[1], make([]byte, store.BlockSize)
	layers := c.layers(func(l rotLayer) bool { return !bytes.Equal(l.data(a), zeroes) })
	if len(layers) == 0 {
		return
	}
	l := layers[random.IntN(len(layers))]
	dataA, dataB, sumA, sumB := l.data(a), l.data(b), l.checksum(a), l.checksum(b)
	swapData := func() { l.setData(a, dataB); l.setData(b, dataA) }
	swapChecksums := func() { l.setChecksum(a, sumB); l.setChecksum(b, sumA) }
	flipData := func() { dataA[random.IntN(len(dataA))] ^= 1 << random.IntN(8); l.setData(a, dataA) }
	kinds := []func(){
		flipData,
		func() { l.setData(a, zeroes) },
		func() { l.setData(a, old) },
		swapData,
		func() { l.setChecksum(a, sumA^1<<random.IntN(32)) },
		func() { l.setChecksum(a, 0) },
		func() { l.setChecksum(a, store.ChecksumOf(a, old)) },
		swapChecksums,
		func() { swapData(); swapChecksums() },
		func() { flipData(); l.setChecksum(a, 0) },
	}
	kinds[random.IntN(len(kinds))]()
}

// rotLayer is the two files of a layer, which a merge may remove at any time.
type rotLayer struct {
	t    testing.TB
	path string // without a suffix
}

func (l rotLayer) data(block uint64) []byte { return l.read(".img", block, store.BlockSize) }

func (l rotLayer) setData(block uint64, data []byte) { l.write(".img", block, data) }

func (l rotLayer) checksum(block uint64) store.Checksum {
	return store.Checksum(binary.LittleEndian.Uint32(l.read(".sum", block, 4)))
}

func (l rotLayer) setChecksum(block uint64, sum store.Checksum) {
	l.write(".sum", block, binary.LittleEndian.AppendUint32(nil, uint32(sum)))
}

// read returns a block's part of a file. What is missing reads as zeroes.
func (l rotLayer) read(suffix string, block, size uint64) []byte {
	p := make([]byte, size)
	if f, err := os.Open(l.path + suffix); err == nil {
		_, _ = f.ReadAt(p, int64(block*size))
		_ = f.Close()
	}
	return p
}

func (l rotLayer) write(suffix string, block uint64, p []byte) {
	f, err := os.OpenFile(l.path+suffix, os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteAt(p, int64(block)*int64(len(p)))
		err = errors.Join(err, f.Close())
	}
	if err := ignoreVanished(err); err != nil {
		l.t.Fatal(err)
	}
}

// rotLoad is guests that change and read the image at its owner, and clients that read its snapshots at every copy. It
// knows what each byte must read as, because a guest repeats a change until it is answered.
type rotLoad struct {
	t        *testing.T
	east     *cluster
	copies   []*rotCopy
	random   *rand.Rand
	requests atomic.Int64 // of guests, answered

	// mu is held for reading during each request. A guest then owns its part of image.
	mu        sync.RWMutex
	image     []byte
	snapshots map[string][]byte // by export
	created   int
}

// newRotLoad fills the image.
func newRotLoad(t *testing.T, east *cluster, copies []*rotCopy) *rotLoad {
	l := &rotLoad{t: t, east: east, copies: copies, random: seeded.Fork(t), snapshots: map[string][]byte{}}
	l.image = rotNoise(l.random, rotBlocks*store.BlockSize)
	l.writeAlone(l.image, 0)
	return l
}

func rotNoise(random *rand.Rand, length uint64) []byte {
	var seed [32]byte
	binary.LittleEndian.PutUint64(seed[:], random.Uint64())
	p := make([]byte, length)
	_, _ = rand.NewChaCha8(seed).Read(p) // never fails
	return p
}

func (l *rotLoad) writeAlone(p []byte, offset uint64) {
	conn := l.east.owner(rotImage, l.east.nodes...).dial(rotImage)
	defer hangUp(conn)
	if err := conn.WriteAt(l.t.Context(), p, offset, true); err != nil {
		l.t.Fatal(err)
	}
}

// rewrite gives a block new content while the load is stopped, and returns the old one.
func (l *rotLoad) rewrite(block uint64) (old []byte) {
	old = slices.Clone(blockOf(l.image, block))
	copy(blockOf(l.image, block), rotNoise(l.random, store.BlockSize))
	l.writeAlone(blockOf(l.image, block), block*store.BlockSize)
	return old
}

// paused calls f while no request is under way.
func (l *rotLoad) paused(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
}

func (l *rotLoad) content() (content []byte) {
	l.paused(func() { content = slices.Clone(l.image) })
	return content
}

// changeSnapshots creates a snapshot, or removes one, whose layer is then merged.
func (l *rotLoad) changeSnapshots(random *rand.Rand) {
	l.paused(func() {
		if names := slices.Sorted(maps.Keys(l.snapshots)); len(names) > random.IntN(snapshotsKept) {
			name := names[random.IntN(len(names))]
			l.east.nodes[0].mustUnused("snap", "remove", name)
			delete(l.snapshots, name)
			return
		}
		l.created++
		name := fmt.Sprintf("%s@s%d", rotImage, l.created)
		l.east.nodes[0].must("snap", "create", name)
		l.snapshots[name] = slices.Clone(l.image)
	})
}

// start starts the clients. Unless crashes is set, an I/O error fails the test. stop lets them finish their requests.
func (l *rotLoad) start(crashes bool) (stop func()) {
	ctx, cancel := context.WithCancel(l.t.Context())
	var running sync.WaitGroup
	run := func(request func(*rotClient)) {
		c := &rotClient{rotLoad: l, random: seeded.Fork(l.t), crashes: crashes}
		running.Go(func() {
			defer c.hangUp()
			for !l.t.Failed() && wait.Sleep(ctx, fastPoll) {
				l.mu.RLock()
				request(c)
				l.mu.RUnlock()
			}
		})
	}
	for part := range uint64(rotGuests) {
		run(func(c *rotClient) { c.useImage(part) })
	}
	run((*rotClient).readSnapshot)
	return func() { cancel(); running.Wait() }
}

func (l *rotLoad) awaitRequests() {
	l.t.Helper()
	goal := l.requests.Load() + rotRequests
	awaitEvery(l.t, fastPoll, waitTimeout, "the guests get answers", func() error {
		if l.t.Failed() {
			l.t.FailNow()
		}
		return unless(l.requests.Load() >= goal, "%d are missing", goal-l.requests.Load())
	})
}

// compare reads bytes [from, to) of an export, and fails the test if it gets others than want has there.
func (l *rotLoad) compare(conn *nbdclient.Conn, what string, want []byte, from, to uint64) error {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	got := make([]byte, to-from)
	if err := conn.ReadAt(ctx, got, from); err != nil {
		return err
	}
	for i, b := range got {
		if at := from + uint64(i); b != want[at] {
			l.t.Errorf("%s: byte %d of block %d is wrong", what, at%store.BlockSize, at/store.BlockSize)
			break
		}
	}
	return nil
}

// demandContent reads all of the image and its snapshots at a node, while the load is stopped.
func (l *rotLoad) demandContent(s *site) {
	l.t.Helper()
	exports := maps.Clone(l.snapshots)
	exports[rotImage] = l.image
	for name, want := range exports {
		conn := s.dial(name)
		err := l.compare(conn, name+" at "+s.node(), want, 0, uint64(len(want)))
		if hangUp(conn); err != nil || l.t.Failed() {
			l.t.Fatalf("read %s at %s: %v", name, s.node(), err)
		}
	}
}

// rotClient is one client of a [rotLoad].
type rotClient struct {
	*rotLoad
	random  *rand.Rand
	crashes bool
	conn    *nbdclient.Conn // nil until it has found the owner
}

func (c *rotClient) hangUp() {
	if c.conn != nil {
		hangUp(c.conn)
		c.conn = nil
	}
}

// pick returns a range of bytes in a part of the image.
func (c *rotClient) pick(part uint64) (from, to uint64) {
	first := c.random.Uint64N(rotPartBlocks - 1)
	last := min(first+c.random.Uint64N(rotRequestMax), rotPartBlocks-2)
	from, to = (part*rotPartBlocks+first)*store.BlockSize, (part*rotPartBlocks+last+1)*store.BlockSize
	if isWrittenInPart(first) {
		from += c.random.Uint64N(store.BlockSize / 2)
	}
	if isWrittenInPart(last) {
		to -= c.random.Uint64N(store.BlockSize / 2)
	}
	return from, to
}

// useImage sends one request to the owner, until it is answered.
func (c *rotClient) useImage(part uint64) {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	request := c.nextRequest(ctx, part)
	for !c.t.Failed() {
		err := c.findOwner(ctx)
		if err == nil {
			err = request()
		}
		if err == nil {
			c.requests.Add(1)
			return
		}
		if c.hangUp(); isEIO(err) && !c.crashes || !wait.Sleep(ctx, pollInterval) {
			c.t.Errorf("guest %d: %v", part, err)
		}
	}
}

// nextRequest chooses a request, and makes its change in the expected content.
func (c *rotClient) nextRequest(ctx context.Context, part uint64) func() error {
	from, to := c.pick(part)
	changed, fua := c.image[from:to], c.random.IntN(8) == 0
	switch kind := c.random.IntN(16); {
	case kind == 0:
		clear(changed)
		return func() error { return c.conn.Trim(ctx, from, to-from, fua) }
	case kind == 1:
		clear(changed)
		return func() error { return c.conn.Zero(ctx, from, to-from, fua) }
	case kind < 8:
		copy(changed, rotNoise(c.random, to-from))
		return func() error { return c.conn.WriteAt(ctx, changed, from, fua) }
	}
	return func() error { return c.compare(c.conn, rotImage, c.image, from, to) }
}

func (c *rotClient) findOwner(ctx context.Context) (err error) {
	for i := 0; c.conn == nil && i < len(c.east.nodes); i++ {
		c.conn, err = c.east.nodes[i].writable(ctx, rotImage)
	}
	return err
}

// readSnapshot reads a part of a snapshot at some copy, if that is up and has it already.
func (c *rotClient) readSnapshot() {
	names := slices.Sorted(maps.Keys(c.snapshots))
	if len(names) == 0 {
		return
	}
	name, at := names[c.random.IntN(len(names))], c.copies[c.random.IntN(len(c.copies))].site
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	conn, err := nbdclient.Dial(ctx, "unix", at.socket, name)
	if err != nil {
		return
	}
	defer hangUp(conn)
	from, to := c.pick(c.random.Uint64N(rotGuests))
	if err := c.compare(conn, name+" at "+at.node(), c.snapshots[name], from, to); isEIO(err) && !c.crashes {
		c.t.Errorf("read bytes %d to %d of %s at %s: %v", from, to, name, at.node(), err)
	}
}
