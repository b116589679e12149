package replayer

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

// line is who is copied whole in this site, by a first sync or a resync, and who waits for that: a fold
// of what the holders of directories say in POSITIONS. All nodes read it in the same order, so they agree
// on who has a slot without asking each other.
//
//	claim a slot        wait for one
//	1 2 3 4 5 ┊ 6   │   7 8 9 …
//	 copied   ┊ next
//
// Who waits claims a slot when it comes near, and is copied once the claim can be read by all and fewer
// than the bound are before it. From then on they only become fewer: so never more are copied than the
// bound allows, and nobody who has begun is stopped. What was copied in part claims a slot at once, because
// its source keeps its journal for it.
type line struct {
	positions, bound known

	mu     sync.Mutex
	places map[events.DirectoryID]ticket
	// claims and waits are those in the line, in the order of their words.
	claims, waits []spot
	most          int
	wakes         map[events.DirectoryID]chan struct{} // of who waits here for a change of its place
}

// claimAhead is how many times the bound may have claimed a slot, so that the next one begins as soon as one ends.
const claimAhead = 2

// known is closed when a stream was read to its end once.
type known struct {
	once sync.Once
	done chan struct{}
}

func (k *known) close() { k.once.Do(func() { close(k.done) }) }

// ticket is what was said last of a directory.
type ticket struct {
	sequence uint64 // of the word in the stream; zero: there is none
	epoch    uint64
	standing events.SyncStanding
	since    uint64 // words of an earlier epoch do not count: who said them is fenced
	gone     bool   // the directory was forgotten
}

// spot is one place in the line.
type spot struct {
	sequence  uint64
	directory events.DirectoryID
}

func newLine() *line {
	return &line{
		positions: known{done: make(chan struct{})}, bound: known{done: make(chan struct{})},
		places: map[events.DirectoryID]ticket{}, most: events.FirstSyncsDefault, wakes: map[events.DirectoryID]chan struct{}{},
	}
}

// stands reports whether the directory is in the line.
func (p ticket) stands() bool {
	return (p.standing == events.SyncWaits || p.standing == events.SyncClaims) && p.epoch >= p.since && !p.gone
}

// follow keeps the fold up to date until ctx ends.
func (l *line) follow(ctx context.Context, b *bus.Bus, log *slog.Logger) error {
	group, ctx := errgroup.WithContext(ctx)
	watch := func(stream, subject string, k *known) {
		group.Go(func() error {
			for ctx.Err() == nil {
				err := b.Watch(ctx, stream, subject, k.close, func(seq uint64, fact events.Fact) error { l.evolve(seq, fact); return nil })
				if ctx.Err() == nil {
					log.Warn("reading the line of first syncs again", "stream", stream, "error", err)
					wait.Sleep(ctx, time.Second)
				}
			}
			return nil
		})
	}
	watch(events.StreamPositions, events.SyncLineSubject, &l.positions)
	watch(events.StreamPools, (&events.FirstSyncsBounded{}).Subject(), &l.bound)
	return group.Wait()
}

func (l *line) evolve(seq uint64, fact events.Fact) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch f := fact.(type) {
	case *events.SyncQueued:
		if p := l.places[f.Directory]; seq > p.sequence {
			l.move(f.Directory, ticket{seq, f.Epoch, f.Standing, p.since, p.gone})
		}
	case *events.PositionsFenced:
		if p := l.places[f.Directory]; f.Node == "" { // only owners stand in the line
			p.since = max(p.since, f.Epoch+1)
			l.move(f.Directory, p)
		}
	case *events.FirstSyncsBounded:
		l.most = max(f.Most, 1)
		l.wakeFirst()
	}
}

// forget takes a directory out of the line for good: its holder may be gone, and nobody else comes.
func (l *line) forget(id events.DirectoryID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.places[id]
	p.gone = true
	l.move(id, p)
}

// move changes a directory's place. It is called under the lock, as what follows.
func (l *line) move(id events.DirectoryID, to ticket) {
	if from := l.places[id]; from.stands() {
		part := l.part(from.standing)
		if i, found := slices.BinarySearchFunc(*part, from.sequence, bySequence); found {
			*part = slices.Delete(*part, i, i+1)
		}
	}
	l.places[id] = to
	if to.stands() {
		part := l.part(to.standing)
		i, _ := slices.BinarySearchFunc(*part, to.sequence, bySequence)
		*part = slices.Insert(*part, i, spot{to.sequence, id})
	}
	l.wake(id)
	l.wakeFirst()
}

func (l *line) part(s events.SyncStanding) *[]spot {
	if s == events.SyncClaims {
		return &l.claims
	}
	return &l.waits
}

func bySequence(s spot, sequence uint64) int { return cmp.Compare(s.sequence, sequence) }

// wakeFirst wakes those whose slot comes near.
func (l *line) wakeFirst() {
	for i := range min(claimAhead*l.most, len(l.claims)+len(l.waits)) {
		if i < len(l.claims) {
			l.wake(l.claims[i].directory)
		} else {
			l.wake(l.waits[i-len(l.claims)].directory)
		}
	}
}

func (l *line) wake(id events.DirectoryID) {
	if w := l.wakes[id]; w != nil {
		close(w)
		delete(l.wakes, id)
	}
}

// before returns how many are before a directory in the line.
func (l *line) before(id events.DirectoryID) int {
	p := l.places[id]
	i, _ := slices.BinarySearchFunc(*l.part(p.standing), p.sequence, bySequence)
	if p.standing != events.SyncClaims {
		i += len(l.claims)
	}
	return i
}

// ahead returns how many wait or are copied before a directory, beyond those that may be copied at a time:
// 0 is the next one.
func (l *line) ahead(id events.DirectoryID) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return max(0, l.before(id)-l.most)
}

// Len returns how many directories are in the queue, with or without a slot.
func (l *line) Len() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.claims) + len(l.waits)
}

// look returns a directory's place, how many are before it, and what is closed when that may have changed.
func (l *line) look(id events.DirectoryID) (p ticket, before int, changed <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.wakes[id] == nil {
		l.wakes[id] = make(chan struct{})
	}
	return l.places[id], l.before(id), l.wakes[id]
}

// bounded returns how many may be copied at a time.
func (l *line) bounded() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.most
}

// errSucceeded ends the waiting of a holder who has not heard yet that it is none: each would speak over the other.
var errSucceeded = errors.New("another node holds the directory by now")

// join has a directory stand in the line, and returns when it may be copied. begun: it was, in part.
func (l *line) join(ctx context.Context, b *bus.Bus, f events.SyncQueued, begun bool) error {
	for _, k := range []*known{&l.positions, &l.bound} {
		if err := awaitClosed(ctx, k.done); err != nil {
			return err
		}
	}
	f.Standing = events.SyncWaits
	if begun {
		f.Standing = events.SyncClaims
	}
	mine, err := l.say(ctx, b, f)
	for err == nil {
		p, before, changed := l.look(f.Directory)
		most := l.bounded()
		switch {
		case p.sequence != mine && p.epoch > f.Epoch:
			err = errSucceeded
		case p.sequence != mine: // an earlier holder had not heard yet that it is none
			mine, err = l.say(ctx, b, f)
		case p.standing == events.SyncClaims && before < most:
			return nil
		case p.standing == events.SyncWaits && before < claimAhead*most:
			f.Standing = events.SyncClaims
			mine, err = l.say(ctx, b, f)
		default:
			err = awaitClosed(ctx, changed)
		}
	}
	return err
}

// say puts a word over the last one of its directory, and returns its sequence once it is in the fold.
func (l *line) say(ctx context.Context, b *bus.Bus, f events.SyncQueued) (uint64, error) {
	last, _, _ := l.look(f.Directory)
	f.At = events.InstantOf(time.Now())
	seq, err := b.PublishOver(ctx, events.StreamPositions, last.sequence, &f)
	for errors.Is(err, bus.ErrOvertaken) {
		if last, err = newest(ctx, b, f.Directory); err == nil {
			seq, err = b.PublishOver(ctx, events.StreamPositions, last.sequence, &f)
		}
	}
	for err == nil {
		p, _, changed := l.look(f.Directory)
		if p.sequence >= seq {
			return seq, nil
		}
		err = awaitClosed(ctx, changed)
	}
	return 0, err
}

// leave says that a directory is not in the line any more, unless another holder has said something since. A word
// of its own may still be on its way, because join was broken off: it is refused once this one is there.
func (l *line) leave(ctx context.Context, b *bus.Bus, f events.SyncQueued) error {
	f.Standing, f.At = events.SyncLeft, events.InstantOf(time.Now())
	last, _, _ := l.look(f.Directory)
	for last.epoch <= f.Epoch {
		_, err := b.PublishOver(ctx, events.StreamPositions, last.sequence, &f)
		if !errors.Is(err, bus.ErrOvertaken) {
			return err
		}
		if last, err = newest(ctx, b, f.Directory); err != nil {
			return err
		}
	}
	return nil
}

// newest reads the last word of a directory, which the fold may not have yet.
func newest(ctx context.Context, b *bus.Bus, id events.DirectoryID) (ticket, error) {
	m, err := b.Last(ctx, events.StreamPositions, events.SyncSubject(id))
	if errors.Is(err, bus.ErrNotFound) {
		return ticket{}, nil
	}
	if err != nil {
		return ticket{}, err
	}
	at := ticket{sequence: m.Sequence}
	if fact, err := events.Unmarshal(m.Data); err == nil {
		if f, ok := fact.(*events.SyncQueued); ok {
			at.epoch, at.standing = f.Epoch, f.Standing
		}
	}
	return at, nil
}
