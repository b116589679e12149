package sitetest

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
)

// Stored is a fact with its place in a site's log.
type Stored struct {
	At       time.Time // when the server stored it
	Stream   string
	Sequence uint64
	Fact     events.Fact
}

// RequireSingleHost reads a site's control streams, and fails the test if a seat could have had two hosts at a time; see
// [FencingViolations]. Call it at the end of each test that moves a directory.
func RequireSingleHost(t testing.TB, nc *nats.Conn) {
	t.Helper()
	var facts []Stored
	Eventually(t, "the control streams can be read", func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), WaitTimeout/8) // in a cluster a request can be lost
		defer cancel()
		var err error
		if facts, err = readStored(ctx, nc, events.StreamInstances, events.StreamPositions, events.StreamDirectories, events.StreamNotifications); err != nil {
			t.Log(err)
		}
		return err == nil
	})
	for _, fault := range FencingViolations(facts) {
		t.Error(fault)
	}
}

// readStored returns the facts of streams, in the order in which the server stored them.
func readStored(ctx context.Context, nc *nats.Conn, streams ...string) ([]Stored, error) {
	js, err := jetstream.New(nc)
	if err != nil {
		return nil, err
	}
	var all []Stored
	for _, name := range streams {
		stream, err := js.Stream(ctx, name)
		if err != nil {
			return nil, fmt.Errorf("stream %s: %w", name, err)
		}
		if stream.CachedInfo().State.Msgs == 0 {
			continue
		}
		consumer, err := stream.OrderedConsumer(ctx, jetstream.OrderedConsumerConfig{})
		if err != nil {
			return nil, fmt.Errorf("read stream %s: %w", name, err)
		}
		messages, err := consumer.Messages() // Next would make a consumer for each
		if err != nil {
			return nil, fmt.Errorf("read stream %s: %w", name, err)
		}
		defer messages.Stop()
		for last := false; !last; {
			msg, err := messages.Next(jetstream.NextContext(ctx))
			if err != nil {
				return nil, fmt.Errorf("read stream %s: %w", name, err)
			}
			meta, err := msg.Metadata()
			if err != nil {
				return nil, fmt.Errorf("read stream %s: %w", name, err)
			}
			last = meta.NumPending == 0
			if fact, err := events.Unmarshal(msg.Data()); err == nil { // services skip malformed messages too
				all = append(all, Stored{meta.Timestamp, name, meta.Sequence.Stream, fact})
			}
		}
	}
	slices.SortStableFunc(all, func(a, b Stored) int { return a.At.Compare(b.At) })
	return all, nil
}

// FencingViolations returns the violations of the fencing invariants in facts, which must be in the order in which they were
// stored:
//
//   - An incarnation that was removed or replaced is never added again.
//   - A request to acquire a seat is in force until a refusal, a quiesced release, or the fence of its epoch. Meanwhile
//     no other instance is requested to acquire that seat, and its node is requested to acquire no other seat of the
//     directory.
//   - Only an instance that is gone is fenced. The fence is in POSITIONS before DIRECTORIES records it. The epochs of
//     mappings increase, and exceed each fence.
//   - Every commit position belongs to an assignment that was requested, and none comes after a fence of its seat and
//     epoch.
func FencingViolations(facts []Stored) []string {
	c := fencingCheck{
		alive: map[instance]string{}, gone: map[instance]bool{}, directories: map[events.DirectoryID]*directoryState{},
	}
	for _, f := range facts {
		c.fold(f)
	}
	c.checkPositions()
	return c.faults
}

// instance is one incarnation of a service of a node. Without an incarnation it is the service itself.
type instance struct{ node, service, incarnation string }

func (o instance) withoutIncarnation() instance { return instance{o.node, o.service, ""} }

func instanceOf(a events.Assignment) instance { return instance{a.Node, a.Service(), a.Incarnation} }

// fencingToken is one incarnation in one epoch of a directory.
type fencingToken struct {
	incarnation string
	epoch       uint64
}

// member is an instance in a seat.
type member struct {
	instance
	seat events.SeatID
}

func memberOf(a events.Assignment) member { return member{instanceOf(a), a.Seat()} }

type directoryState struct {
	holds     map[member]events.Assignment
	pending   map[string]events.Assignment // by operation
	requested map[fencingToken]events.SeatID
	mapped    uint64                   // the newest epoch
	fenced    map[events.SeatID]uint64 // the highest epoch that DIRECTORIES records as fenced
	fences    map[events.SeatID]Stored // in POSITIONS
	positions []storedPosition
}

// storedPosition is a commit position with its place in the stream.
type storedPosition struct {
	Stored
	position *events.PositionCommitted
}

type fencingCheck struct {
	alive       map[instance]string
	gone        map[instance]bool
	directories map[events.DirectoryID]*directoryState
	faults      []string
}

func (c *fencingCheck) fault(s Stored, format string, args ...any) {
	c.faults = append(c.faults, fmt.Sprintf("%s %d, a %s: ", s.Stream, s.Sequence, s.Fact.Kind())+fmt.Sprintf(format, args...))
}

func (c *fencingCheck) directory(id events.DirectoryID) *directoryState {
	if c.directories[id] == nil {
		c.directories[id] = &directoryState{
			holds: map[member]events.Assignment{}, pending: map[string]events.Assignment{}, requested: map[fencingToken]events.SeatID{},
			fenced: map[events.SeatID]uint64{}, fences: map[events.SeatID]Stored{},
		}
	}
	return c.directories[id]
}

func (c *fencingCheck) fold(s Stored) {
	switch f := s.Fact.(type) {
	case *events.InstanceAdded:
		c.added(s, instance{f.Node, f.Service, f.Incarnation})
	case *events.InstanceRemoved:
		c.gone[instance{f.Node, f.Service, f.Incarnation}] = true
	case *events.DirectoryMapped:
		c.mapped(s, events.SeatID{Directory: f.Directory}, f.Epoch)
	case *events.CopyMapped:
		c.mapped(s, events.SeatID{Directory: f.Directory, Node: f.Node}, f.Epoch)
	case *events.DirectoryFenced:
		c.fenced(s, events.SeatID{Directory: f.Directory}, f)
	case *events.CopyFenced:
		c.fenced(s, events.SeatID{Directory: f.Directory, Node: f.Node}, (*events.DirectoryFenced)(f))
	case *events.AcquireRequested:
		c.acquireRequested(s, f.Assignment)
	case *events.ReleaseRequested:
		d := c.directory(f.Directory)
		d.pending[f.Operation] = f.Assignment
		d.requested[fencingToken{f.Incarnation, f.Epoch}] = f.Seat()
	case *events.AcquireAcknowledged:
		if d := c.directory(f.Directory); d.answered(f.Assignment) && f.Code != "" && f.Code != "fenced" {
			delete(d.holds, memberOf(f.Assignment))
		}
	case *events.ReleaseAcknowledged:
		if d := c.directory(f.Directory); d.answered(f.Assignment) && (f.Code == "" && f.Quiesced || f.Code == "not_found") {
			delete(d.holds, memberOf(f.Assignment))
		}
	case *events.PositionsFenced:
		c.directory(f.Directory).fences[f.Seat()] = s
	case *events.PositionCommitted:
		if f.Incarnation != "" {
			d := c.directory(f.Directory)
			d.positions = append(d.positions, storedPosition{s, f})
		}
	}
}

func (c *fencingCheck) added(s Stored, added instance) {
	if c.gone[added] {
		c.fault(s, "%v comes back", added)
	}
	if before := c.alive[added.withoutIncarnation()]; before != "" && before != added.incarnation {
		c.gone[instance{added.node, added.service, before}] = true
	}
	c.alive[added.withoutIncarnation()] = added.incarnation
}

func (c *fencingCheck) mapped(s Stored, seat events.SeatID, epoch uint64) {
	d := c.directory(seat.Directory)
	if epoch <= max(d.mapped, d.fenced[seat]) {
		c.fault(s, "epoch %d of %s follows %d, and %d is fenced", epoch, seat.Token(), d.mapped, d.fenced[seat])
	}
	d.mapped = max(d.mapped, epoch)
}

func (c *fencingCheck) fenced(s Stored, seat events.SeatID, f *events.DirectoryFenced) {
	d := c.directory(f.Directory)
	if !c.gone[instance{f.Node, f.Service, f.Incarnation}] {
		c.fault(s, "%+v is fenced while it is alive", f)
	}
	fence, ok := d.fences[seat].Fact.(*events.PositionsFenced)
	// The stream keeps only the newest fence, which may be of a later epoch.
	if d.fenced[seat] = max(d.fenced[seat], f.Epoch); ok && fence.Epoch < f.Epoch {
		c.fault(s, "epoch %d is called fenced, and %d is", f.Epoch, fence.Epoch)
	}
	for host, a := range d.holds {
		if host.seat == seat && a.Epoch <= f.Epoch {
			delete(d.holds, host)
		}
	}
}

func (c *fencingCheck) acquireRequested(s Stored, a events.Assignment) {
	d := c.directory(a.Directory)
	for host, other := range d.holds {
		if host != memberOf(a) && (host.seat == a.Seat() || host.node == a.Node) {
			c.fault(s, "%+v is asked while this one may hold it: %+v", a, other)
		}
	}
	if fenced := d.fenced[a.Seat()]; fenced > 0 && a.Epoch <= fenced {
		c.fault(s, "epoch %d is asked for, and %d is fenced", a.Epoch, fenced)
	}
	d.holds[memberOf(a)], d.pending[a.Operation] = a, a
	d.requested[fencingToken{a.Incarnation, a.Epoch}] = a.Seat()
}

// answered reports whether an acknowledgement is the first for its request.
func (d *directoryState) answered(a events.Assignment) bool {
	asked, ok := d.pending[a.Operation]
	if !ok || asked != a {
		return false
	}
	delete(d.pending, a.Operation)
	return true
}

func (c *fencingCheck) checkPositions() {
	for _, id := range slices.Sorted(maps.Keys(c.directories)) {
		d := c.directories[id]
		for seat, epoch := range d.fenced {
			if fence, _ := d.fences[seat].Fact.(*events.PositionsFenced); fence == nil || fence.Epoch < epoch {
				c.faults = append(c.faults, fmt.Sprintf("directory %s: epoch %d is called fenced, and POSITIONS has %+v", seat.Token(), epoch, fence))
			}
		}
		for _, s := range d.positions {
			f := s.position
			seat, asked := d.requested[fencingToken{f.Incarnation, f.Epoch}]
			if !asked {
				c.fault(s.Stored, "%s publishes it in epoch %d as %s, which was asked for nothing", f.Client, f.Epoch, f.Incarnation)
			}
			if fence, ok := d.fences[seat].Fact.(*events.PositionsFenced); ok && s.Sequence > d.fences[seat].Sequence && f.Epoch <= fence.Epoch {
				c.fault(s.Stored, "%s publishes it in epoch %d as %s, after the fence of epoch %d", f.Client, f.Epoch, f.Incarnation, fence.Epoch)
			}
		}
	}
}

// Fence publishes the fence that policy publishes before it reassigns a directory. It fences every host with an epoch
// up to this one.
func (s *Site) Fence(t testing.TB, id events.DirectoryID, epoch uint64) {
	t.Helper()
	fence := &events.PositionsFenced{Directory: id, Epoch: epoch, At: events.InstantOf(time.Now())}
	if _, err := s.Bus.Publish(t.Context(), events.StreamPositions, fence); err != nil {
		t.Fatalf("fence: %v", err)
	}
}
