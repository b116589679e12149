// Package syncqueue limits how many first syncs and resyncs run in a site at a time.
package syncqueue

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
)

// Queue tracks the directories of this site that run or wait for a first sync or resync. It is a fold of the records
// that their hosts publish in POSITIONS. All nodes read them in the same order, so they agree on which directories have
// a slot without further communication.
//
//	with a ticket       waiting
//	1 2 3 4 5 ┊ 6   │   7 8 9 …
//	 syncing  ┊ next
//
// A waiting directory takes a ticket when it nears the head of the queue. Its sync starts once every node can read the
// ticket and fewer than the limit of tickets precede it. That number can only fall, so the limit is never exceeded and no
// running sync is preempted. A partly copied directory takes a ticket at once, because its source retains its journal
// for it.
type Queue struct {
	positionsLoaded, limitLoaded latch

	mu      sync.Mutex
	entries map[events.DirectoryID]entry
	// tickets and waiting are the queued directories, in the order of their records.
	tickets, waiting []item
	limit            int
	waiters          map[events.DirectoryID]chan struct{} // closed when the place of a local directory may have changed
}

// ticketFactor multiplies the limit to give the number of directories that may take a ticket, so that the next sync
// starts as soon as one ends.
const ticketFactor = 2

// latch is closed when a stream has been read to its end.
type latch struct {
	once sync.Once
	done chan struct{}
}

func (k *latch) close() { k.once.Do(func() { close(k.done) }) }

// entry is the last record of a directory.
type entry struct {
	sequence  uint64 // of the record in the stream; zero if there is none
	epoch     uint64
	state     events.SyncStanding
	epochMin  uint64 // records of earlier epochs are from fenced hosts, and do not count
	forgotten bool   // the directory was forgotten
}

// item is one place in the queue.
type item struct {
	sequence  uint64
	directory events.DirectoryID
}

// New returns an empty queue. Join blocks until Watch has read the streams.
func New() *Queue {
	return &Queue{
		positionsLoaded: latch{done: make(chan struct{})}, limitLoaded: latch{done: make(chan struct{})},
		entries: map[events.DirectoryID]entry{}, limit: events.FirstSyncsDefault, waiters: map[events.DirectoryID]chan struct{}{},
	}
}

// queued reports whether the directory is in the queue.
func (e entry) queued() bool {
	fenced := e.epoch < e.epochMin
	return (e.state == events.SyncWaits || e.state == events.SyncClaims) && !fenced && !e.forgotten
}

// Watch keeps the queue up to date until ctx ends. It reads the directories' places from the stream POSITIONS, and the
// limit of concurrent syncs from the stream POOLS.
func (q *Queue) Watch(ctx context.Context, b *bus.Bus, log *slog.Logger) error {
	group, ctx := errgroup.WithContext(ctx)
	fold := func(source bus.Source, loaded *latch) {
		f := bus.NewFold(b, new(sync.Mutex), bus.FoldConfig{Recovery: bus.Skip, Pause: time.Second, Log: log})
		source.Evolve = func(seq uint64, fact events.Fact) {
			for seq, fact := range events.Expand(seq, fact) {
				q.apply(seq, fact)
			}
		}
		group.Go(func() error { return f.Follow(ctx, source) })
		group.Go(func() error {
			if f.Known(ctx) == nil {
				loaded.close()
			}
			return nil
		})
	}
	fold(bus.Source{Stream: events.StreamPositions, Newest: events.SyncLineSubject}, &q.positionsLoaded)
	fold(bus.Source{Stream: events.StreamPools}, &q.limitLoaded)
	return group.Wait()
}

// apply folds one fact, which has the stream sequence seq, into the queue.
func (q *Queue) apply(seq uint64, fact events.Fact) {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch f := fact.(type) {
	case *events.SyncQueued:
		if e := q.entries[f.Directory]; seq > e.sequence {
			e.sequence = seq
			e.epoch = f.Epoch
			e.state = f.Standing
			q.setEntry(f.Directory, e)
		}
	case *events.PositionsFenced:
		// A fence without a node is for the owner's seat. Fences of standbys do not matter, because only owners queue.
		if e := q.entries[f.Directory]; f.Node == "" {
			e.epochMin = max(e.epochMin, f.Epoch+1)
			q.setEntry(f.Directory, e)
		}
	case *events.PositionsSwept:
		for _, id := range f.Directories {
			q.setEntry(id, entry{})
			delete(q.entries, id)
		}
	case *events.FirstSyncsBounded:
		q.limit = max(f.Most, 1)
		q.wakeFront()
	}
}

// Forget removes a deleted directory from the queue for good. Its host may be gone, and no other node would remove it.
func (q *Queue) Forget(id events.DirectoryID) {
	q.mu.Lock()
	defer q.mu.Unlock()
	e := q.entries[id]
	e.forgotten = true
	q.setEntry(id, e)
}

// setEntry replaces a directory's entry, updates its place in the queue, and wakes the affected waiters. The caller
// holds mu.
func (q *Queue) setEntry(id events.DirectoryID, to entry) {
	if from := q.entries[id]; from.queued() {
		list := q.list(from.state)
		if i, found := slices.BinarySearchFunc(*list, from.sequence, bySequence); found {
			*list = slices.Delete(*list, i, i+1)
		}
	}
	q.entries[id] = to
	if to.queued() {
		list := q.list(to.state)
		i, _ := slices.BinarySearchFunc(*list, to.sequence, bySequence)
		*list = slices.Insert(*list, i, item{to.sequence, id})
	}
	q.wake(id)
	q.wakeFront()
}

// list returns the list for entries in the state s. The caller holds mu.
func (q *Queue) list(s events.SyncStanding) *[]item {
	if s == events.SyncClaims {
		return &q.tickets
	}
	return &q.waiting
}

func bySequence(s item, sequence uint64) int { return cmp.Compare(s.sequence, sequence) }

// wakeFront wakes the directories that are near enough to the head to take a ticket. The caller holds mu.
func (q *Queue) wakeFront() {
	for i := range min(ticketFactor*q.limit, len(q.tickets)+len(q.waiting)) {
		if i < len(q.tickets) {
			q.wake(q.tickets[i].directory)
		} else {
			q.wake(q.waiting[i-len(q.tickets)].directory)
		}
	}
}

// wake wakes a directory's waiter, if it has one. The caller holds mu.
func (q *Queue) wake(id events.DirectoryID) {
	if w := q.waiters[id]; w != nil {
		close(w)
		delete(q.waiters, id)
	}
}

// countBefore returns how many directories precede id in the queue. The caller holds mu.
func (q *Queue) countBefore(id events.DirectoryID) int {
	e := q.entries[id]
	i, _ := slices.BinarySearchFunc(*q.list(e.state), e.sequence, bySequence)
	if e.state != events.SyncClaims {
		i += len(q.tickets)
	}
	return i
}

// Ahead returns how many directories precede id in the queue, not counting those that may already sync. Zero means that
// id is next.
func (q *Queue) Ahead(id events.DirectoryID) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return max(0, q.countBefore(id)-q.limit)
}

// Len returns how many directories are in the queue, with or without a slot.
func (q *Queue) Len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.tickets) + len(q.waiting)
}

// watchEntry returns a directory's entry, how many precede it, and a channel that is closed when either may have
// changed.
func (q *Queue) watchEntry(id events.DirectoryID) (e entry, before int, changed <-chan struct{}) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.waiters[id] == nil {
		q.waiters[id] = make(chan struct{})
	}
	return q.entries[id], q.countBefore(id), q.waiters[id]
}

// currentLimit returns how many syncs may run at a time.
func (q *Queue) currentLimit() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.limit
}

// errSuperseded ends the wait of a host that has a successor. Otherwise each would overwrite the other's records.
var errSuperseded = errors.New("another node hosts the directory now")

// Join adds the directory of the record f to the site's queue, and returns when it may start its first sync or resync.
// The directory first waits, takes a ticket when it nears the head of the queue, and may start once fewer tickets than
// the limit precede its own. A partlyCopied directory takes a ticket at once, because its source retains its journal
// meanwhile. The caller must call Leave, even after an error.
func (q *Queue) Join(ctx context.Context, b *bus.Bus, f events.SyncQueued, partlyCopied bool) error {
	for _, k := range []*latch{&q.positionsLoaded, &q.limitLoaded} {
		if err := wait.For(ctx, k.done); err != nil {
			return err
		}
	}
	f.Standing = events.SyncWaits
	if partlyCopied {
		f.Standing = events.SyncClaims
	}
	published, err := q.publish(ctx, b, f)
	for err == nil {
		e, before, changed := q.watchEntry(f.Directory)
		limit := q.currentLimit()
		switch {
		case e.sequence != published && e.epoch > f.Epoch:
			err = errSuperseded
		case e.sequence != published: // a replaced host has overwritten the record
			published, err = q.publish(ctx, b, f)
		case e.state == events.SyncClaims && before < limit:
			return nil
		case e.state == events.SyncWaits && before < ticketFactor*limit:
			f.Standing = events.SyncClaims
			published, err = q.publish(ctx, b, f)
		default:
			err = wait.For(ctx, changed)
		}
	}
	return err
}

// publish stores f as the directory's record in the queue, replacing any earlier record. It returns the record's stream
// sequence, but only once this node's view of the queue includes the record.
func (q *Queue) publish(ctx context.Context, b *bus.Bus, f events.SyncQueued) (uint64, error) {
	last, _, _ := q.watchEntry(f.Directory)
	f.At = events.InstantOf(time.Now())
	seq, err := b.PublishOver(ctx, events.StreamPositions, last.sequence, &f)
	for errors.Is(err, bus.ErrOvertaken) {
		if last, err = readEntry(ctx, b, f.Directory); err == nil {
			seq, err = b.PublishOver(ctx, events.StreamPositions, last.sequence, &f)
		}
	}

	// Wait until the fold has the record.
	for err == nil {
		e, _, changed := q.watchEntry(f.Directory)
		if e.sequence >= seq {
			return seq, nil
		}
		err = wait.For(ctx, changed)
	}
	return 0, err
}

// Leave removes the directory of the record f from the queue, unless a host of a later epoch has published a record for
// it. A record from an interrupted Join may still be in flight. It cannot put the directory back, because each record
// is conditional on the one before it.
func (q *Queue) Leave(ctx context.Context, b *bus.Bus, f events.SyncQueued) error {
	f.Standing = events.SyncLeft
	f.At = events.InstantOf(time.Now())
	last, _, _ := q.watchEntry(f.Directory)
	for last.epoch <= f.Epoch {
		_, err := b.PublishOver(ctx, events.StreamPositions, last.sequence, &f)
		if !errors.Is(err, bus.ErrOvertaken) {
			return err
		}
		if last, err = readEntry(ctx, b, f.Directory); err != nil {
			return err
		}
	}
	return nil
}

// readEntry reads the directory's last record from the stream, which may be ahead of the fold.
func readEntry(ctx context.Context, b *bus.Bus, id events.DirectoryID) (entry, error) {
	m, err := b.Last(ctx, events.StreamPositions, events.SyncSubject(id))
	if errors.Is(err, bus.ErrNotFound) {
		return entry{}, nil
	}
	if err != nil {
		return entry{}, err
	}
	at := entry{sequence: m.Sequence}
	if fact, err := events.Unmarshal(m.Data); err == nil {
		if f, ok := fact.(*events.SyncQueued); ok {
			at.epoch = f.Epoch
			at.state = f.Standing
		}
	}
	return at, nil
}
