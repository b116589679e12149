package journal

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
)

// rightsLook is how often those look who wait for another client.
const rightsLook = 20 * time.Millisecond

// nobodyKnown stands for the node's own NBD clients, who count as one writer.
const nobodyKnown events.ClientID = 0

// directWriter is what people are told of them.
const directWriter = "a client of this node's NBD server"

// rights says who may write to an image, and who may answer writes by itself. NBD does not say whether a session
// means to write, so the right is asked for with the first write.
type rights struct {
	clients   clientSet
	table     *store.Clients
	copy      *host.Copy
	writer    *writer
	sessions  *sessions
	awayAfter time.Duration // Timeouts.ClientAway
	changed   wait.Signal

	mu       sync.Mutex
	direct   map[events.ImageID][]*directRight // that are in force
	activity map[events.ImageID]*activity
	taking   events.ImageID // to which a client is being given the right
	recalls  int            // that are in force
	recall   uint64         // the number of the last one
}

// clientSet is what [rights] needs from the [Server].
type clientSet interface {
	attachment(events.ClientID) *attachment
	away(events.ClientID) (_ time.Duration, isAway bool)
	alone(context.Context, func(context.Context) error) error
	note(...events.Notice) error
}

// rivals returns the clients that keep another from writing to an image.
func (s *rights) rivals(image *store.Image, of events.ClientID) []clienttable.Holder {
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

// inTheWay returns why a client cannot write to an image now. mu is held.
func (s *rights) inTheWay(image *store.Image, id events.ClientID) error {
	rivals := s.rivals(image, id)
	if len(rivals) > 0 || id == nobodyKnown && s.taking == image.ID() || id != nobodyKnown && len(s.direct[image.ID()]) > 0 && !image.Shared() {
		return s.errTaken(image, rivals)
	}
	return nil
}

// take decides in which mode a client gets the right to write. Until [rights.took] no session of the node can begin
// to write. It is called in a turn.
func (s *rights) take(image *store.Image, id events.ClientID, mode events.HoldMode) (events.HoldMode, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.taking = image.ID()
	if image.Shared() { // what others do there would not show what this one has cached
		holders := s.table.Holders(func(h clienttable.Hold) bool { return h.Subject == clienttable.Subject{Image: image.ID()} })
		if len(holders) > 1 || s.sessions.count(func(k sessionKey) bool { return k.image == image.ID() && k.snapshot == 0 }) > 1 {
			mode = events.Writing
		}
	}
	return mode, s.inTheWay(image, id)
}

func (s *rights) took() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.taking = 0
}

// activity tells an idle writer of an image from one that works.
type activity struct {
	changes atomic.Uint64
	flushed atomic.Uint64 // how many of them
}

func (a *activity) change(fua bool) {
	if n := a.changes.Add(1); fua { // the journal is synced in order
		a.flushed.Store(n)
	}
}

func (a *activity) flush() { a.flushed.Store(a.changes.Load()) }

// idleSince reports whether there are still so many changes, and all are flushed.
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

// clear returns when nobody is in the way of a writer: the others have closed the image, have given their lease
// back, or are away and have lost their right.
func (s *rights) clear(ctx context.Context, image *store.Image, id events.ClientID) error {
	for began := time.Now(); ; {
		s.mu.Lock()
		inTheWay := s.inTheWay(image, id)
		s.mu.Unlock()
		if inTheWay == nil {
			return nil
		}
		there := true
		for _, rival := range s.rivals(image, id) {
			var err error
			switch away, isAway := s.clients.away(rival.Client); {
			case away >= s.awayAfter:
				err = s.displace(ctx, image, rival.Client)
			case !isAway && image.Shared():
				err = s.endLease(ctx, image)
			case !isAway:
				continue
			}
			if there = false; err != nil {
				return err
			}
		}
		if waited := time.Since(began); there && waited >= s.awayAfter || waited >= 3*s.awayAfter {
			return inTheWay
		}
		if !wait.Sleep(ctx, rightsLook) {
			return ctx.Err()
		}
	}
}

// displace ends the right of a writer, unless it has come back.
func (s *rights) displace(ctx context.Context, image *store.Image, id events.ClientID) error {
	r := s.clients
	return r.alone(ctx, func(context.Context) error {
		held := slices.ContainsFunc(s.rivals(image, nobodyKnown), func(h clienttable.Holder) bool { return h.Client == id })
		if away, _ := r.away(id); away < s.awayAfter || !held {
			return nil
		}
		why := fmt.Sprintf("another writer opened image %s while it was away", image.Name())
		return r.note(events.Notice{What: events.ClientEvicted, Client: id, Image: image.ID(), Text: why})
	})
}

// endLease has the writer of a shared image go on without its lease.
func (s *rights) endLease(ctx context.Context, image *store.Image) error {
	r, of := s.clients, func(h clienttable.Holder) bool { return h.Image == image.ID() }
	release, err := s.callIn(ctx, of)
	if err != nil {
		return err
	}
	defer release()
	return r.alone(ctx, func(context.Context) error {
		for _, h := range s.leases(of) {
			if err := r.note(events.Notice{What: events.ImageHeld, Client: h.Client, Image: h.Image, Mode: events.Writing}); err != nil {
				return err
			}
		}
		return nil
	})
}

// opened has who opens an image find there what another client has answered from its cache. A holder that does not
// answer keeps nobody from reading.
func (s *rights) opened(ctx context.Context, image *store.Image, by events.ClientID) {
	of := func(h clienttable.Holder) bool { return h.Image == image.ID() }
	leases := s.leases(of)
	if len(leases) == 0 || leases[0].Client == by {
		return
	}
	if _, isAway := s.clients.away(leases[0].Client); isAway {
		return
	}
	if image.Shared() {
		_ = s.endLease(ctx, image) // a writer tries again
	} else if release, err := s.callIn(ctx, of); err == nil {
		release()
	}
}

func (s *rights) leases(of func(clienttable.Holder) bool) []clienttable.Holder {
	all := s.table.Holders(func(h clienttable.Hold) bool { return h.Mode == events.Caching })
	return slices.DeleteFunc(all, func(h clienttable.Holder) bool { return !of(h) })
}

// callIn returns when the journal has every write that clients have answered under some leases. Until release is
// called, clients answer none by themselves.
func (s *rights) callIn(ctx context.Context, of func(clienttable.Holder) bool) (release func(), err error) {
	recall := s.changeRecalls(1)
	release = func() { s.changeRecalls(-1) }
	for began := time.Now(); ; {
		rung := s.changed.Watch()
		owing := slices.DeleteFunc(s.leases(of), func(h clienttable.Holder) bool {
			a := s.clients.attachment(h.Client)
			return a != nil && a.returned.Load() >= recall
		})
		if len(owing) == 0 {
			return release, nil
		}
		if away, _ := s.clients.away(owing[0].Client); ctx.Err() != nil || max(away, time.Since(began)/2) >= s.awayAfter {
			release()
			return nil, errHeld(s.copy, owing[0], "may have answered writes to %s that it has not delivered")
		}
		select {
		case <-rung:
		case <-wait.After(rightsLook):
		}
	}
}

func (s *rights) changeRecalls(by int) (recall uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.recalls += by; by > 0 {
		s.recall++
	}
	told := nobodyKnown
	for _, h := range s.leases(func(clienttable.Holder) bool { return true }) {
		if a := s.clients.attachment(h.Client); a != nil && h.Client != told {
			s.tellLocked(a)
		}
		told = h.Client
	}
	return s.recall
}

// tell tells a client its leases.
func (s *rights) tell(a *attachment) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tellLocked(a)
}

func (s *rights) tellLocked(a *attachment) {
	if !a.serving.Load() { // it is told when it has recovered
		return
	}
	leases := clientproto.Leases{Recall: s.recall}
	if c := s.table.Get(a.id); c != nil && s.recalls == 0 {
		for _, h := range c.Holds {
			if image, ok := s.copy.Replica.Image(h.Image); ok && h.Mode == events.Caching && !h.Spoiled && !image.ReadOnly() {
				leases.Images = append(leases.Images, h.Image)
			}
		}
	}
	a.conn.Send(true, leases.Append)
}

// before is called before an operation waits for its turn, and after it the function that it returns.
func (r *reception) before(ctx context.Context, op operation) (after func(), err error) {
	if op.recovers {
		return func() {}, nil
	}
	if err := r.window.await(ctx); err != nil || op.callsIn == nil {
		return func() {}, err
	}
	return r.rights.callIn(ctx, func(h clienttable.Holder) bool { return op.callsIn(h.Image) })
}

// RecallConnected recalls the leases of all connected clients, until release is called.
func (r *reception) RecallConnected(ctx context.Context) (release func(), err error) {
	return r.rights.callIn(ctx, func(h clienttable.Holder) bool {
		_, isAway := r.away(h.Client)
		return !isAway
	})
}
