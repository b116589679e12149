package workload

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"
)

// Config describes the writes to generate.
type Config struct {
	Seed       uint64
	Images     int
	ImageBytes uint64 // a multiple of the block size
	// BlockBytes is the unit of every write: a multiple of 8, at least 64; zero is
	// [BlockSize].
	BlockBytes int
	// BlocksMax is the largest write, in blocks. It must not exceed what the system under test writes atomically, because
	// a partial write is a fault.
	BlocksMax int
	// LargeMax is the size of the largest of the few large writes, in blocks; zero: none.
	LargeMax int
	// Zeroes makes some of the writes ones of zeroes.
	Zeroes bool
}

const (
	largeOneIn  = 24
	zeroesOneIn = 5
)

// Write is one write of whole blocks.
type Write struct {
	Number uint64 // from 1, over all images
	Image  int
	First  uint64 // block
	Blocks int
	Zeroes bool // its blocks read as zeroes afterwards
	unit   uint64
}

// Offset returns where the write begins, in bytes.
func (w Write) Offset() uint64 { return w.First * w.unit }

// Bytes returns the write's length.
func (w Write) Bytes() int { return w.Blocks * int(w.unit) }

// Workload chooses writes and keeps the log of them. Its methods may be called by
// several goroutines.
type Workload struct {
	cfg    Config
	unit   uint64
	blocks uint64 // of one image

	mu      sync.Mutex
	random  *rand.Rand
	clock   uint64     // ticks at each submission and acknowledgement
	base    [][]uint64 // by image and block: the write it held before those of the log, 0 for zeroes
	before  uint64     // number of the last write before the log
	log     []record
	busy    []map[uint64]bool // by image: blocks that a write in flight covers
	safe    uint64            // writes acknowledged before this tick have been flushed
	written int               // acknowledged writes, of all time
	bytes   int64             // of those
}

// record is the state of one write. Record i is that of write before+i+1.
type record struct {
	Write
	submitted    uint64
	acknowledged uint64 // 0: never
	at           time.Duration
	durable      bool // it was acknowledged as safe
}

// New returns a workload that has written nothing.
func New(cfg Config) *Workload {
	cfg.BlockBytes = cmp.Or(cfg.BlockBytes, BlockSize)
	w := &Workload{cfg: cfg, unit: uint64(cfg.BlockBytes), random: rand.New(rand.NewPCG(cfg.Seed, 0))}
	w.blocks = cfg.ImageBytes / w.unit
	for range cfg.Images {
		w.base = append(w.base, make([]uint64, w.blocks))
		w.busy = append(w.busy, map[uint64]bool{})
	}
	return w
}

const (
	placesTried = 64
	// hotShare of the writes go to the first hotPart of an image, so that many blocks
	// are written more than once.
	hotShare = 4
	hotPart  = 8
)

// Begin chooses a write to an image and records it as submitted. Call it before sending the write. ok is false if no
// free range was found, because too many writes are in flight. A failed write stays in flight until
// [Workload.Continue], because its outcome is unknown.
func (w *Workload) Begin(image int) (next Write, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for range placesTried {
		next = w.choose(image)
		if !w.free(next) {
			continue
		}
		next.Number = w.before + uint64(len(w.log)) + 1
		for b := range uint64(next.Blocks) {
			w.busy[image][next.First+b] = true
		}
		w.clock++
		w.log = append(w.log, record{Write: next, submitted: w.clock})
		return next, true
	}
	return Write{}, false
}

func (w *Workload) choose(image int) Write {
	largest := w.cfg.BlocksMax
	if w.cfg.LargeMax > 0 && w.random.IntN(largeOneIn) == 0 {
		largest = w.cfg.LargeMax
	}
	n := uint64(1 + w.random.IntN(largest))
	span := w.blocks
	if w.random.IntN(hotShare) == 0 {
		span = max(w.blocks/hotPart, 1)
	}
	first := w.random.Uint64N(span)
	zeroes := w.cfg.Zeroes && w.random.IntN(zeroesOneIn) == 0
	return Write{Image: image, First: first, Blocks: int(min(n, w.blocks-first)), Zeroes: zeroes, unit: w.unit}
}

func (w *Workload) free(n Write) bool {
	for b := range uint64(n.Blocks) {
		if w.busy[n.Image][n.First+b] {
			return false
		}
	}
	return true
}

// Data fills p with the write's content; p is [Write.Bytes] long.
func (w *Workload) Data(n Write, p []byte) {
	if n.Zeroes {
		clear(p)
		return
	}
	unit := int(w.unit)
	for b := range n.Blocks {
		id := blockID{w.cfg.Seed, uint64(n.Image), n.First + uint64(b), n.Number}
		id.fill(p[b*unit : (b+1)*unit])
	}
}

// Acknowledge records that a write was answered, at a time since the run began. Call it after the answer has arrived.
func (w *Workload) Acknowledge(n Write, at time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.acknowledge(n, at)
}

func (w *Workload) acknowledge(n Write, at time.Duration) *record {
	w.clock++
	r := &w.log[n.Number-w.before-1]
	r.acknowledged, r.at = w.clock, at
	for b := range uint64(n.Blocks) {
		delete(w.busy[n.Image], n.First+b)
	}
	w.written++
	w.bytes += int64(n.Bytes())
	return r
}

// AcknowledgeSafe is [Workload.Acknowledge] for a write with FUA. It is safe, and so are the writes that were
// acknowledged before it was submitted.
func (w *Workload) AcknowledgeSafe(n Write, at time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r := w.acknowledge(n, at)
	r.durable = true
	w.safe = max(w.safe, r.submitted)
}

// BeginFlush records that a flush is submitted, and returns the argument for [Workload.EndFlush]. Call it before
// sending the flush.
func (w *Workload) BeginFlush() uint64 { return w.Tick() }

// Tick returns the current logical time, which is after all earlier records and before all later ones.
func (w *Workload) Tick() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.clock++
	return w.clock
}

// EndFlush records that a flush was answered.
func (w *Workload) EndFlush(begun uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.safe = max(w.safe, begun)
}

// Continue takes the content that v has observed as the new base, and drops the earlier writes, none of which may still
// be in flight. Use it after a crash, when the outstanding writes will never be answered.
func (w *Workload) Continue(v *Verifier) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.before += uint64(len(w.log))
	w.log = nil
	w.base = v.content
	for i := range w.busy {
		clear(w.busy[i])
	}
}

// Written returns how many writes, and bytes of them, were acknowledged.
func (w *Workload) Written() (writes int, bytes int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.written, w.bytes
}

// forkNumbers is the range of write numbers that one side of a fork leaves to the other: more than any run uses.
const forkNumbers = 1 << 32

// Fork splits a history in two, as a forced promotion does. The returned workload continues from everything recorded so
// far, including the writes in flight. w continues from the content that v has observed, as after [Workload.Continue].
// Both may then be used, each on its own copy, and no block of one is mistaken for a block of the other.
func (w *Workload) Fork(v *Verifier) *Workload {
	w.mu.Lock()
	apart := &Workload{
		cfg: w.cfg, unit: w.unit, blocks: w.blocks,
		random: rand.New(rand.NewPCG(w.random.Uint64(), 0)),
		clock:  w.clock, base: w.base, before: w.before, log: slices.Clone(w.log),
		safe: w.safe, written: w.written, bytes: w.bytes,
	}
	for _, busy := range w.busy {
		apart.busy = append(apart.busy, maps.Clone(busy))
	}
	w.mu.Unlock()
	w.Continue(v)
	w.mu.Lock()
	w.before += forkNumbers
	w.mu.Unlock()
	return apart
}

// BlockSize is the unit of every write, in bytes, unless the [Config] says otherwise.
const BlockSize = 4096

const (
	magic        = "TIDEWORK"
	noiseStart   = 40
	checksumSize = 8
)

// blockID is the header of a block: it identifies the write and the place.
type blockID struct {
	seed, image, block, write uint64
}

// fill writes the block into p, which is one block long.
func (id blockID) fill(p []byte) {
	copy(p, magic)
	binary.BigEndian.PutUint64(p[8:], id.seed)
	binary.BigEndian.PutUint64(p[16:], id.image)
	binary.BigEndian.PutUint64(p[24:], id.block)
	binary.BigEndian.PutUint64(p[32:], id.write)
	noise := rand.NewPCG(id.seed^id.write, id.image<<48^id.block)
	end := len(p) - checksumSize
	for i := noiseStart; i < end; i += 8 {
		binary.BigEndian.PutUint64(p[i:], noise.Uint64())
	}
	binary.BigEndian.PutUint64(p[end:], xxhash.Sum64(p[:end]))
}

// readBlock returns a block's header. ok is false for a block of zeroes. It returns an error for content that no write
// produced.
func readBlock(p []byte) (id blockID, ok bool, err error) {
	if bytes.Count(p, []byte{0}) == len(p) {
		return id, false, nil
	}
	if !bytes.HasPrefix(p, []byte(magic)) {
		return id, false, fmt.Errorf("bytes that no write produced: % x…", p[:16])
	}
	end := len(p) - checksumSize
	if xxhash.Sum64(p[:end]) != binary.BigEndian.Uint64(p[end:]) {
		return id, false, fmt.Errorf("a torn or damaged block (it begins as one of write %d)", binary.BigEndian.Uint64(p[32:]))
	}
	id = blockID{
		seed:  binary.BigEndian.Uint64(p[8:]),
		image: binary.BigEndian.Uint64(p[16:]),
		block: binary.BigEndian.Uint64(p[24:]),
		write: binary.BigEndian.Uint64(p[32:]),
	}
	return id, true, nil
}
