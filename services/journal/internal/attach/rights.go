package attach

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/status/hints"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/ops"
	"tidemark/services/journal/internal/writer"
)

// rightsPollInterval is how often a goroutine that waits for another client checks again.
const rightsPollInterval = 20 * time.Millisecond

// directClient stands for the node's own NBD clients, which count as one writer.
const directClient events.ClientID = 0

// directWriter is their name in messages.
const directWriter = "a client of this node's NBD server"

// rights decides which client may write to an image, and which may cache writes under a lease. NBD does not announce
// whether a session will write, so a session requests the right with its first write.
type rights struct {
	clients     clientSet
	table       *store.Clients
	copy        *host.Copy
	writer      *writer.Writer
	sessions    *ops.Sessions
	awayTimeout time.Duration // Timeouts.ClientAway
	changed     wait.Signal

	mu         sync.Mutex
	direct     map[events.ImageID][]*DirectRight // those in force
	activity   map[events.ImageID]*activity
	taking     events.ImageID // the image whose right is being granted to a client
	recalls    int            // those in force
	lastRecall uint64         // its number
}

// clientSet is what [rights] needs from the [Server].
type clientSet interface {
	connOf(events.ClientID) *clientConn
	away(events.ClientID) (_ time.Duration, isAway bool)
	withLock(context.Context, func(context.Context) error) error
	logNotices(...events.Notice) error
}

// otherWriters returns the clients whose holds keep the client of from writing to an image.
func (s *rights) otherWriters(image *store.Image, of events.ClientID) []clienttable.Holder {
	least := events.Writing
	if image.Shared() {
		least = events.Caching
	}
	all := s.table.Holders(func(h clienttable.Hold) bool { return h.Image == image.ID() && h.Mode >= least })
	return slices.DeleteFunc(all, func(h clienttable.Holder) bool { return h.Client == of })
}

func (s *rights) errTaken(image *store.Image, rivals []clienttable.Holder) error {
	by := directWriter
	if len(rivals) > 0 {
		by = fmt.Sprintf("client %v (%s)", rivals[0].Client, rivals[0].Name)
	}
	name := s.copy.Dir.Name.Join(image.Name())
	return fault.New(fault.Busy, "image %s is being written by %s: end that first, pass its right on with `%s`, or allow several writers with `%s`", image.Name(), by,
		hints.Command("client", "hand-over", name),
		hints.Command("image", "feature", "enable", name, events.FeatureShared))
}

// conflict returns why a client cannot write to an image now, or nil. The caller holds mu.
func (s *rights) conflict(image *store.Image, id events.ClientID) error {
	rivals := s.otherWriters(image, id)
	if len(rivals) > 0 || id == directClient && s.taking == image.ID() || id != directClient && len(s.direct[image.ID()]) > 0 && !image.Shared() {
		return s.errTaken(image, rivals)
	}
	return nil
}

// take returns the mode in which a client gets the right to write. Until [rights.endTake], no session of the node can
// begin to write. The caller holds the operation lock.
func (s *rights) take(image *store.Image, id events.ClientID, mode events.HoldMode) (events.HoldMode, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.taking = image.ID()
	if image.Shared() { // no lease if others have it open: they would not see the cached writes
		holders := s.table.Holders(func(h clienttable.Hold) bool { return h.Subject == clienttable.Subject{Image: image.ID()} })
		if len(holders) > 1 || s.sessions.Count(func(k ops.SessionKey) bool { return k.Image == image.ID() && k.Snapshot == 0 }) > 1 {
			mode = events.Writing
		}
	}
	return mode, s.conflict(image, id)
}

func (s *rights) endTake() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.taking = 0
}

// activity distinguishes an idle writer of an image from a busy one.
type activity struct {
	changes atomic.Uint64
	flushed atomic.Uint64 // how many of the changes are flushed
}

func (a *activity) change(fua bool) {
	if n := a.changes.Add(1); fua { // the journal is synced in order
		a.flushed.Store(n)
	}
}

func (a *activity) flush() { a.flushed.Store(a.changes.Load()) }

// idleSince reports whether the count of changes is still the given one, and all are flushed.
func (a *activity) idleSince(changes uint64) bool {
	return a.changes.Load() == changes && a.flushed.Load() == changes
}

func (s *rights) activityOf(image events.ImageID) *activity {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.activity[image] == nil {
		s.activity[image] = &activity{}
	}
	return s.activity[image]
}

// awaitWritable returns when no other writer blocks the client id: the others have closed the image, have returned
// their lease, or are away and have been evicted.
func (s *rights) awaitWritable(ctx context.Context, image *store.Image, id events.ClientID) error {
	for began := time.Now(); ; {
		s.mu.Lock()
		conflict := s.conflict(image, id)
		s.mu.Unlock()
		if conflict == nil {
			return nil
		}
		there := true
		for _, rival := range s.otherWriters(image, id) {
			var err error
			switch away, isAway := s.clients.away(rival.Client); {
			case away >= s.awayTimeout:
				err = s.evictAbsent(ctx, image, rival.Client)
			case !isAway && image.Shared():
				err = s.endLease(ctx, image)
			case !isAway:
				continue
			}
			if there = false; err != nil {
				return err
			}
		}
		if waited := time.Since(began); there && waited >= s.awayTimeout || waited >= 3*s.awayTimeout {
			return conflict
		}
		if !wait.Sleep(ctx, rightsPollInterval) {
			return ctx.Err()
		}
	}
}

// evictAbsent ends the right of a writer that is away, unless it has reconnected.
func (s *rights) evictAbsent(ctx context.Context, image *store.Image, id events.ClientID) error {
	r := s.clients
	return r.withLock(ctx, func(context.Context) error {
		held := slices.ContainsFunc(s.otherWriters(image, directClient), func(h clienttable.Holder) bool { return h.Client == id })
		if away, _ := r.away(id); away < s.awayTimeout || !held {
			return nil
		}
		why := fmt.Sprintf("another writer opened image %s while it was away", image.Name())
		return r.logNotices(events.Notice{What: events.ClientEvicted, Client: id, Image: image.ID(), Text: why})
	})
}

// endLease makes the writer of a shared image continue without its lease.
func (s *rights) endLease(ctx context.Context, image *store.Image) error {
	r, of := s.clients, func(h clienttable.Holder) bool { return h.Image == image.ID() }
	release, err := s.recallLeases(ctx, of)
	if err != nil {
		return err
	}
	defer release()
	return r.withLock(ctx, func(context.Context) error {
		for _, h := range s.leases(of) {
			if err := r.logNotices(events.Notice{What: events.ImageHeld, Client: h.Client, Image: h.Image, Mode: events.Writing}); err != nil {
				return err
			}
		}
		return nil
	})
}

// flushLeaseOnOpen makes another client deliver its cached writes, so that the client that opens the image sees them. A
// lessee that does not respond does not block reading.
func (s *rights) flushLeaseOnOpen(ctx context.Context, image *store.Image, by events.ClientID) {
	of := func(h clienttable.Holder) bool { return h.Image == image.ID() }
	leases := s.leases(of)
	if len(leases) == 0 || leases[0].Client == by {
		return
	}
	if _, isAway := s.clients.away(leases[0].Client); isAway {
		return
	}
	if image.Shared() {
		_ = s.endLease(ctx, image) // a writer retries it
	} else if release, err := s.recallLeases(ctx, of); err == nil {
		release()
	}
}

func (s *rights) leases(of func(clienttable.Holder) bool) []clienttable.Holder {
	all := s.table.Holders(func(h clienttable.Hold) bool { return h.Mode == events.Caching })
	return slices.DeleteFunc(all, func(h clienttable.Holder) bool { return !of(h) })
}

// recallLeases returns when the journal has every write that clients have cached under the selected leases. Until
// release is called, no client caches writes.
func (s *rights) recallLeases(ctx context.Context, of func(clienttable.Holder) bool) (release func(), err error) {
	recall := s.changeRecalls(1)
	release = func() { s.changeRecalls(-1) }
	for began := time.Now(); ; {
		changed := s.changed.Watch()
		pending := slices.DeleteFunc(s.leases(of), func(h clienttable.Holder) bool {
			a := s.clients.connOf(h.Client)
			return a != nil && a.recallAcked.Load() >= recall
		})
		if len(pending) == 0 {
			return release, nil
		}
		if away, _ := s.clients.away(pending[0].Client); ctx.Err() != nil || max(away, time.Since(began)/2) >= s.awayTimeout {
			release()
			return nil, ops.ErrHeld(s.copy, pending[0], "may have answered writes to %s that it has not delivered")
		}
		select {
		case <-changed:
		case <-wait.After(rightsPollInterval):
		}
	}
}

func (s *rights) changeRecalls(by int) (recall uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.recalls += by; by > 0 {
		s.lastRecall++
	}
	previous := directClient
	for _, h := range s.leases(func(clienttable.Holder) bool { return true }) {
		if a := s.clients.connOf(h.Client); a != nil && h.Client != previous {
			s.sendLeasesLocked(a)
		}
		previous = h.Client
	}
	return s.lastRecall
}

// sendLeases sends a client its current leases.
func (s *rights) sendLeases(a *clientConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sendLeasesLocked(a)
}

func (s *rights) sendLeasesLocked(a *clientConn) {
	if !a.serving.Load() { // it gets them after its recovery
		return
	}
	leases := clientproto.Leases{Recall: s.lastRecall}
	if c := s.table.Get(a.id); c != nil && s.recalls == 0 {
		for _, h := range c.Holds {
			if image, ok := s.copy.Replica.Image(h.Image); ok && h.Mode == events.Caching && !h.Spoiled && !image.ReadOnly() {
				leases.Images = append(leases.Images, h.Image)
			}
		}
	}
	a.conn.Send(true, leases.Append)
}

// BeforeOperation is the [ops.Hooks] function Before. It waits for a recovery, and recalls the leases that op selects.
func (r *Server) BeforeOperation(ctx context.Context, op ops.Operation) (after func(), err error) {
	if op.Recovers {
		return func() {}, nil
	}
	if err := r.window.await(ctx); err != nil || op.Recalls == nil {
		return func() {}, err
	}
	return r.rights.recallLeases(ctx, func(h clienttable.Holder) bool { return op.Recalls(h.Image) })
}

// RecallConnected recalls the leases of all connected clients, until release is called.
func (r *Server) RecallConnected(ctx context.Context) (release func(), err error) {
	return r.rights.recallLeases(ctx, func(h clienttable.Holder) bool {
		_, isAway := r.away(h.Client)
		return !isAway
	})
}
