package check

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"tidemark/e2e/sim/model"
)

// gatewayPieceBytes is how much of a write a gateway sends at a time. Only a piece is atomic there.
const gatewayPieceBytes = 256 << 10

type requestKind string

const (
	writing    requestKind = "write"
	zeroing    requestKind = "zeroing"
	discarding requestKind = "discard"
	reading    requestKind = "read"
	flushing   requestKind = "flush"
)

// request is one that a guest has in flight. Those of one batch never overlap, so any order of them has the same result.
type request struct {
	*disk
	kind     requestKind
	cells    model.Range
	stamp    model.Stamp // that the cells get
	fua      bool
	answered bool
}

func (r *request) changes() bool { return r.kind != reading && r.kind != flushing }

// work makes random requests until the guest is shut down.
func (c *Checker) work(g *guest) error {
	for resumes := g.resumes(); g.goesOn() && !g.rebooting; {
		for range 1 + rand.N(4) {
			if g.goesOn() && !g.bursting() && rand.N(3) > 0 {
				g.pause()
			}
			if g.rebooting {
				return nil
			}
			if err := c.issue(g, c.randomBatch(g)); err != nil {
				return err
			}
			if err := c.endRush(g); err != nil {
				return err
			}
		}
		resumed := resumes != g.resumes() // its disks must still have what it has written
		resumes = g.resumes()
		for _, d := range g.disks {
			var batch []*request
			if resumed || rand.N(4) == 0 {
				for _, area := range model.Areas(d.conn.Size()) {
					batch = append(batch, &request{disk: d, kind: reading, cells: area})
				}
			}
			if d.written {
				batch = append(batch, &request{disk: d, kind: flushing})
			}
			if err := c.issue(g, batch); err != nil {
				return err
			}
		}
	}
	for _, d := range g.disks {
		c.world.Logf("guest", "%s: shuts down with %s", d.name, d.content)
	}
	return nil
}

func (g *guest) resumes() int {
	if g.vm == nil {
		return 0
	}
	return g.vm.Resumes
}

// randomBatch returns a change, and sometimes other requests to be in flight with it.
func (c *Checker) randomBatch(g *guest) []*request {
	batch := []*request{c.randomRequest(g, writing, writing, writing, writing, writing, writing, zeroing, discarding)}
	if rand.N(8) == 0 {
		batch[0].fua = true
		return batch
	}
	if g.isSteady() {
		return batch
	}
	for range min(rand.N(4), rand.N(5)) {
		r := c.randomRequest(g, writing, writing, writing, writing, zeroing, discarding, reading, flushing)
		if !slices.ContainsFunc(batch, func(other *request) bool { return other.disk == r.disk && other.cells.Overlaps(r.cells) }) {
			batch = append(batch, r)
		}
	}
	return batch
}

func (c *Checker) randomRequest(g *guest, kinds ...requestKind) *request {
	r := &request{disk: g.disks[rand.N(len(g.disks))], kind: kinds[rand.N(len(kinds))]}
	if r.kind == flushing {
		return r
	}
	if r.kind == writing && rand.N(16) > 0 { // the others write zeroes as data
		c.stamp++
		r.stamp = c.stamp
	}
	if r.isLarge() && !g.isSteady() && (g.burst > 0 || rand.N(8) == 0) {
		count := 1 + rand.N(model.LargeCells)
		r.cells = model.Range{First: model.SmallCells + rand.N(1+model.LargeCells-count), Count: count}
		return r
	}
	cells := model.Areas(r.conn.Size())[0].Count
	first := rand.N(cells)
	if rand.N(4) > 0 {
		first &^= 7 // most writes begin at a page
	}
	count := 1 << rand.N(8)
	if r.stamp != 0 { // writes are mostly small, but only whole blocks become holes
		count = min(count, 1<<rand.N(8))
	}
	if g.isSteady() {
		count = min(count, 8)
	}
	r.cells = model.Range{First: first, Count: min(count, cells-first)}
	return r
}

// issue makes the requests of a batch at once, and waits for all.
func (c *Checker) issue(g *guest, batch []*request) (err error) {
	time.Sleep(time.Microsecond) // the model orders requests by their times
	issued := c.world.Now()
	for _, d := range g.disks {
		d.batch = batch
		if slices.ContainsFunc(batch, func(r *request) bool { return r.disk == d && r.changes() }) {
			d.Offer(issued, d.outcomes(batch)...)
		}
	}
	var inFlight sync.WaitGroup
	for _, r := range batch {
		inFlight.Go(func() {
			if failure := c.send(g, r); failure != nil {
				err = cmp.Or(err, fmt.Errorf("%s #%d of %s: %w", r.kind, r.stamp, r.name, failure))
				return
			}
			now := c.world.Now()
			if r.answered = true; r.changes() {
				r.Confirm(now, r.outcomes(batch)...)
				r.written = true
			}
			if r.kind == writing {
				g.burst -= r.cells.Bytes()
			}
			if r.stamp != 0 && r.directory.contested {
				c.contestedWrites[r.stamp] = write{g, model.Span{From: issued, To: now}}
			}
			if r.fua {
				c.noteFlush(g, r.disk, now)
			} else if r.kind == flushing {
				c.noteFlush(g, r.disk, issued.Add(-1))
			}
		})
	}
	inFlight.Wait()
	for _, d := range g.disks {
		before := d.content
		d.content = d.outcomes(batch)[0]
		for _, s := range before {
			if err == nil && d.directory.contested && g.vm != nil && !slices.Contains(d.content[:], s) {
				c.saved[s] = true // a guest that runs twice may overwrite what its twin lacks
			}
		}
		if !d.written && err == nil {
			d.flushed = d.content
		}
	}
	return err
}

func (c *Checker) send(g *guest, r *request) error {
	ctx, offset, length := context.Background(), r.cells.Offset(), r.cells.Bytes()
	switch r.kind {
	case writing:
		return r.conn.WriteAt(ctx, model.Encode(r.cells, r.stamp), offset, r.fua)
	case zeroing:
		return r.conn.Zero(ctx, offset, uint64(length), r.fua)
	case discarding:
		return r.conn.Trim(ctx, offset, uint64(length), r.fua)
	case flushing:
		return r.conn.Flush(ctx)
	case reading:
	}
	data := make([]byte, length)
	if err := r.conn.ReadAt(ctx, data, offset); err != nil {
		return err
	}
	if got := r.content.WithData(r.cells, data); got != r.content && !g.rebooting {
		c.world.Logf("checker", "read:    %s\nwritten: %s", got.Runs(), r.content.Runs())
		c.fail(lostWrite, "the guest of %s reads %s without an error, which is not what it has written", r.name, got)
	}
	return nil
}

// outcomes returns the contents that a disk may have while the requests of a batch are not all answered.
func (d *disk) outcomes(batch []*request) []model.Content {
	contents := []model.Content{d.content}
	for _, r := range batch {
		if r.disk != d || !r.changes() {
			continue
		}
		var next []model.Content
		for _, count := range r.progress() {
			for _, content := range contents {
				next = append(next, content.With(model.Range{First: r.cells.First, Count: count}, r.stamp))
			}
		}
		contents = next
	}
	return contents
}

// progress returns how many of its cells a change may have reached.
func (r *request) progress() []int {
	counts := []int{r.cells.Count}
	if r.answered {
		return counts
	}
	step := r.cells.Count
	if r.kind == writing && r.host.IsGateway() && r.cells.Bytes() > gatewayPieceBytes {
		step = gatewayPieceBytes / model.LargeCellBytes
	}
	for count := 0; count < r.cells.Count; count += step {
		counts = append(counts, count)
	}
	return counts
}

// noteFlush records that a flush of a disk has covered the writes that were answered up to a time. It covers those to the
// guest's other disk too, unless a cache has answered them.
func (c *Checker) noteFlush(g *guest, flushed *disk, upTo time.Time) {
	if g.rush != nil {
		g.rush.flushes--
	}
	for _, d := range g.disks {
		if d != flushed && (caches(d.host) || d.directory != flushed.directory) {
			continue
		}
		d.Flush(upTo, c.world.Now())
		if d.written && len(d.Unflushed(time.Time{})) == 0 {
			d.written = false
			d.flushes++
		}
	}
}
