//go:build medium || long

package integrity_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"tidemark/e2e/harness"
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

func newRotCopy(s *harness.Site) *harness.RotCopy {
	return &harness.RotCopy{Site: s, Folder: filepath.Join(s.Data(), "replicas", string(s.DirectoryID(rotDirectory)), "layers")}
}

// damagePair damages the first of two blocks, or both, in one of the layers that have data there. old is a former content of
// the first.
func damagePair(c *harness.RotCopy, random *rand.Rand, pair [2]uint64, old []byte) {
	a, b, zeroes := pair[0], pair[1], make([]byte, store.BlockSize)
	layers := c.Layers(func(l harness.RotLayer) bool { return !bytes.Equal(l.Data(a), zeroes) })
	if len(layers) == 0 {
		return
	}
	l := layers[random.IntN(len(layers))]
	dataA, dataB, sumA, sumB := l.Data(a), l.Data(b), l.Checksum(a), l.Checksum(b)
	swapData := func() { l.SetData(a, dataB); l.SetData(b, dataA) }
	swapChecksums := func() { setChecksum(l, a, sumB); setChecksum(l, b, sumA) }
	flipData := func() { dataA[random.IntN(len(dataA))] ^= 1 << random.IntN(8); l.SetData(a, dataA) }
	kinds := []func(){
		flipData,
		func() { l.SetData(a, zeroes) },
		func() { l.SetData(a, old) },
		swapData,
		func() { setChecksum(l, a, sumA^1<<random.IntN(32)) },
		func() { setChecksum(l, a, 0) },
		func() { setChecksum(l, a, store.ChecksumOf(a, old)) },
		swapChecksums,
		func() { swapData(); swapChecksums() },
		func() { flipData(); setChecksum(l, a, 0) },
	}
	kinds[random.IntN(len(kinds))]()
}

func setChecksum(l harness.RotLayer, block uint64, sum store.Checksum) {
	l.Write(".sum", block, binary.LittleEndian.AppendUint32(nil, uint32(sum)))
}

// rotLoad is guests that change and read the image at its owner, and clients that read its snapshots at every copy. It
// knows what each byte must read as, because a guest repeats a change until it is answered.
type rotLoad struct {
	t        *testing.T
	east     *harness.Cluster
	copies   []*harness.RotCopy
	random   *rand.Rand
	requests atomic.Int64 // of guests, answered

	// mu is held for reading during each request. A guest then owns its part of image.
	mu        sync.RWMutex
	image     []byte
	snapshots map[string][]byte // by export
	created   int
}

// newRotLoad fills the image.
func newRotLoad(t *testing.T, east *harness.Cluster, copies []*harness.RotCopy) *rotLoad {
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
	conn := l.east.Owner(rotImage, l.east.Nodes...).Dial(rotImage)
	defer harness.HangUp(conn)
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
		if names := slices.Sorted(maps.Keys(l.snapshots)); len(names) > random.IntN(harness.SnapshotsKept) {
			name := names[random.IntN(len(names))]
			l.east.Nodes[0].MustUnused("snap", "remove", name)
			delete(l.snapshots, name)
			return
		}
		l.created++
		name := fmt.Sprintf("%s@s%d", rotImage, l.created)
		l.east.Nodes[0].Must("snap", "create", name)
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
			for !l.t.Failed() && wait.Sleep(ctx, harness.FastPoll) {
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
	harness.AwaitEvery(l.t, harness.FastPoll, harness.WaitTimeout, "the guests get answers", func() error {
		if l.t.Failed() {
			l.t.FailNow()
		}
		return harness.Unless(l.requests.Load() >= goal, "%d are missing", goal-l.requests.Load())
	})
}

// compare reads bytes [from, to) of an export, and fails the test if it gets others than want has there.
func (l *rotLoad) compare(conn *nbdclient.Conn, what string, want []byte, from, to uint64) error {
	ctx, cancel := context.WithTimeout(context.Background(), harness.WaitTimeout)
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
func (l *rotLoad) demandContent(s *harness.Site) {
	l.t.Helper()
	exports := maps.Clone(l.snapshots)
	exports[rotImage] = l.image
	for name, want := range exports {
		conn := s.Dial(name)
		err := l.compare(conn, name+" at "+s.Node(), want, 0, uint64(len(want)))
		if harness.HangUp(conn); err != nil || l.t.Failed() {
			l.t.Fatalf("read %s at %s: %v", name, s.Node(), err)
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
		harness.HangUp(c.conn)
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
	ctx, cancel := context.WithTimeout(context.Background(), harness.WaitTimeout)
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
		if c.hangUp(); isEIO(err) && !c.crashes || !wait.Sleep(ctx, harness.PollInterval) {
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
	for i := 0; c.conn == nil && i < len(c.east.Nodes); i++ {
		c.conn, err = c.east.Nodes[i].Writable(ctx, rotImage)
	}
	return err
}

// readSnapshot reads a part of a snapshot at some copy, if that is up and has it already.
func (c *rotClient) readSnapshot() {
	names := slices.Sorted(maps.Keys(c.snapshots))
	if len(names) == 0 {
		return
	}
	name, at := names[c.random.IntN(len(names))], c.copies[c.random.IntN(len(c.copies))].Site
	ctx, cancel := context.WithTimeout(context.Background(), harness.WaitTimeout)
	defer cancel()
	conn, err := nbdclient.Dial(ctx, "unix", at.Socket, name)
	if err != nil {
		return
	}
	defer harness.HangUp(conn)
	from, to := c.pick(c.random.Uint64N(rotGuests))
	if err := c.compare(conn, name+" at "+at.Node(), c.snapshots[name], from, to); isEIO(err) && !c.crashes {
		c.t.Errorf("read bytes %d to %d of %s at %s: %v", from, to, name, at.Node(), err)
	}
}
