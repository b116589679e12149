// Package nbdtest provides exports in memory, for tests of NBD servers and clients.
package nbdtest

import (
	"context"
	"maps"
	"slices"
	"sync"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/nbd"
)

// Exports serves disks by name. It implements [nbd.Exports].
type Exports struct {
	mu    sync.Mutex // guards disks
	disks map[string]*Disk
}

// NewExports returns exports of the given disks.
func NewExports(disks ...*Disk) *Exports {
	e := &Exports{disks: make(map[string]*Disk)}
	for _, d := range disks {
		e.disks[d.info.Name] = d
	}
	return e
}

// List returns the disks' names.
func (e *Exports) List(context.Context) ([]string, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Sorted(maps.Keys(e.disks)), nil
}

// Open returns a handle on a disk; [fault.NotFound] if there is none.
func (e *Exports) Open(_ context.Context, name string) (nbd.Device, error) {
	e.mu.Lock()
	d := e.disks[name]
	e.mu.Unlock()
	if d == nil {
		return nil, fault.New(fault.NotFound, "there is no disk %q", name)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.refuse != nil {
		return nil, d.refuse
	}
	d.open++
	return &handle{Disk: d}, nil
}

// pageBytes is the unit in which a disk tracks allocation.
const pageBytes = 64 << 10

// Op is one change that a disk has received.
type Op struct {
	Kind   string // "write", "zero", "trim" or "flush"
	Offset uint64
	Length uint64
	FUA    bool
	NoHole bool
}

// Disk is an export in memory. Its methods may be called from any goroutine. A setting applies to the requests that
// arrive after it.
type Disk struct {
	info  nbd.Info
	ended chan struct{}

	mu      sync.RWMutex // guards everything below
	data    []byte
	pages   []bool // allocated
	ops     []Op
	record  bool
	refuse  error
	failure error
	open    int
	closed  int
	hold    chan struct{} // not nil: requests are answered when it is closed
	arrived chan struct{} // gets one for each held request
}

// NewDisk returns an empty disk.
func NewDisk(info nbd.Info) *Disk {
	return &Disk{
		info:    info,
		ended:   make(chan struct{}),
		data:    make([]byte, info.Size),
		pages:   make([]bool, (info.Size+pageBytes-1)/pageBytes),
		arrived: make(chan struct{}, 1<<16),
	}
}

// Refuse makes Open fail with err; nil makes it succeed again.
func (d *Disk) Refuse(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.refuse = err
}

// Fail makes requests fail with err; nil makes them succeed again.
func (d *Disk) Fail(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.failure = err
}

// Record makes the disk remember its changes, for Ops.
func (d *Disk) Record() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.record = true
}

// Ops returns the changes since Record, in order of arrival.
func (d *Disk) Ops() []Op {
	d.mu.RLock()
	defer d.mu.RUnlock()
	return slices.Clone(d.ops)
}

// Stall delays the answers to requests until release is called.
func (d *Disk) Stall() (release func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	hold := make(chan struct{})
	d.hold = hold
	return sync.OnceFunc(func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.hold = nil
		close(hold)
	})
}

// Arrived receives one value for each request that [Disk.Stall] delays.
func (d *Disk) Arrived() <-chan struct{} { return d.arrived }

// End ends the export, for every session.
func (d *Disk) End() { close(d.ended) }

// Sessions returns how many handles were opened and how many of them closed.
func (d *Disk) Sessions() (opened, closed int) {
	d.mu.RLock()
	defer d.mu.RUnlock()
	return d.open, d.closed
}

// Bytes returns a copy of a range.
func (d *Disk) Bytes(off, n uint64) []byte {
	d.mu.RLock()
	defer d.mu.RUnlock()
	return slices.Clone(d.data[off : off+n])
}

// handle is a session's handle on a disk.
type handle struct{ *Disk }

func (h *handle) Info() nbd.Info { return h.info }

func (h *handle) Ended() <-chan struct{} { return h.ended }

func (h *handle) Close(context.Context) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.closed++
	return nil
}

func (h *handle) Write(ctx context.Context, p []byte, off uint64, fua bool, done func(error)) {
	h.change(ctx, Op{Kind: "write", Offset: off, Length: uint64(len(p)), FUA: fua}, done, func() {
		copy(h.data[off:], p)
		h.mark(off, uint64(len(p)), true)
	})
}

func (h *handle) Zero(ctx context.Context, z nbd.ZeroRequest, done func(error)) {
	op := Op{Kind: "zero", Offset: z.Offset, Length: z.Length, FUA: z.FUA, NoHole: z.NoHole}
	if z.Trim {
		op.Kind = "trim"
	}
	h.change(ctx, op, done, func() {
		clear(h.data[z.Offset : z.Offset+z.Length])
		h.mark(z.Offset, z.Length, z.NoHole)
	})
}

func (h *handle) Flush(ctx context.Context, done func(error)) {
	h.change(ctx, Op{Kind: "flush"}, done, func() {})
}

// change records op, calls apply under the disk's lock, and passes the result to done. If [Disk.Fail] has set an error,
// that is the result, and apply is not called. While [Disk.Stall] is in effect, only the call of done is delayed.
func (h *handle) change(ctx context.Context, op Op, done func(error), apply func()) {
	h.mu.Lock()
	if h.record {
		h.ops = append(h.ops, op)
	}
	err, hold := h.failure, h.hold
	if err == nil {
		apply()
	}
	h.mu.Unlock()
	if hold == nil {
		done(err)
		return
	}
	h.arrived <- struct{}{}
	go func() {
		select {
		case <-hold:
			done(err)
		case <-ctx.Done():
			done(ctx.Err())
		}
	}()
}

// mark records which pages are allocated. A page that is only partly freed stays allocated.
func (h *handle) mark(off, n uint64, allocated bool) {
	first, end := off/pageBytes, (off+n+pageBytes-1)/pageBytes // all pages that the range touches
	if !allocated {
		first, end = (off+pageBytes-1)/pageBytes, (off+n)/pageBytes // only those that it covers
	}
	for i := first; i < end; i++ {
		h.pages[i] = allocated
	}
}

func (h *handle) ReadAt(ctx context.Context, p []byte, off uint64) error {
	h.mu.RLock()
	err, hold := h.failure, h.hold
	if err == nil {
		copy(p, h.data[off:])
	}
	h.mu.RUnlock()
	if hold != nil {
		h.arrived <- struct{}{}
		if err := wait.For(ctx, hold); err != nil {
			return err
		}
	}
	return err
}

func (h *handle) Extents(_ context.Context, off, length uint64) ([]nbd.Extent, error) {
	h.mu.RLock()
	defer h.mu.RUnlock()
	if h.failure != nil {
		return nil, h.failure
	}
	var out []nbd.Extent
	for end := off + length; off < end; {
		n := min(pageBytes-off%pageBytes, end-off)
		hole := !h.pages[off/pageBytes]
		out = append(out, nbd.Extent{Length: n, Hole: hole, Zero: hole})
		off += n
	}
	return out, nil
}

func (*handle) Bitmaps(context.Context) []nbd.Bitmap { return nil }
