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

// Stored is a fact as a site's log has it.
type Stored struct {
	At       time.Time // when the server stored it
	Stream   string
	Sequence uint64
	Fact     events.Fact
}

// DemandOneHolder reads a site's control streams and fails the test where a seat could
// have been held by two at a time; see [HolderFaults]. It is called at the end of each test
// that moves a directory.
func DemandOneHolder(t testing.TB, nc *nats.Conn) {
	t.Helper()
	var facts []Stored
	Eventually(t, "who held what can be read", func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), Patience/8) // in a cluster a question can be lost
		defer cancel()
		var err error
		if facts, err = readStored(ctx, nc, events.StreamInstances, events.StreamPositions, events.StreamDirectories, events.StreamNotifications); err != nil {
			t.Log(err)
		}
		return err == nil
	})
	for _, fault := range HolderFaults(facts) {
		t.Error(fault)
	}
}

// readStored returns what streams hold, in the order in which the server stored it.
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
			if fact, err := events.Unmarshal(msg.Data()); err == nil { // services pass over what is none
				all = append(all, Stored{meta.Timestamp, name, meta.Sequence.Stream, fact})
			}
		}
	}
	slices.SortStableFunc(all, func(a, b Stored) int { return a.At.Compare(b.At) })
	return all, nil
}

// HolderFaults says where facts, in the order in which they were stored, break what fencing
// promises:
//
//   - An incarnation that was removed, or that another one took the place of, is never added
//     again.
//   - From the request to acquire a seat to a refusal, to a release that is quiesced, or
//     to the fence of its epoch, nobody else is asked to acquire it, and its node is asked to
//     acquire no other seat of the directory.
//   - Only who is gone is fenced; the fence stands in POSITIONS before DIRECTORIES says so;
//     epochs of mappings grow, beyond each fence.
//   - A commit position was said under an assignment that was asked for, and none stands
//     behind a fence of its seat and epoch.
func HolderFaults(facts []Stored) []string {
	c := holderCheck{
		alive: map[occupant]string{}, gone: map[occupant]bool{}, directories: map[events.DirectoryID]*heldDirectory{},
	}
	for _, f := range facts {
		c.fold(f)
	}
	c.checkPositions()
	return c.faults
}

// occupant is one incarnation of a service of a node; without an incarnation the service itself.
type occupant struct{ node, service, incarnation string }

func (o occupant) vague() occupant { return occupant{o.node, o.service, ""} }

func occupantOf(a events.Assignment) occupant { return occupant{a.Node, a.Service(), a.Incarnation} }

// tenure is one incarnation in one epoch of a directory.
type tenure struct {
	incarnation string
	epoch       uint64
}

// held is an occupant in a seat.
type held struct {
	occupant
	seat events.SeatID
}

func heldBy(a events.Assignment) held { return held{occupantOf(a), a.Seat()} }

type heldDirectory struct {
	holds   map[held]events.Assignment
	pending map[string]events.Assignment // by operation
	asked   map[tenure]events.SeatID
	mapped  uint64                   // the newest epoch
	fenced  map[events.SeatID]uint64 // the greatest epoch that DIRECTORIES calls fenced
	fences  map[events.SeatID]Stored // in POSITIONS
	said    []word
}

// word is a commit position and where it stands.
type word struct {
	Stored
	position *events.PositionCommitted
}

type holderCheck struct {
	alive       map[occupant]string
	gone        map[occupant]bool
	directories map[events.DirectoryID]*heldDirectory
	faults      []string
}

func (c *holderCheck) fault(s Stored, format string, args ...any) {
	c.faults = append(c.faults, fmt.Sprintf("%s %d, a %s: ", s.Stream, s.Sequence, s.Fact.Kind())+fmt.Sprintf(format, args...))
}

func (c *holderCheck) directory(id events.DirectoryID) *heldDirectory {
	if c.directories[id] == nil {
		c.directories[id] = &heldDirectory{
			holds: map[held]events.Assignment{}, pending: map[string]events.Assignment{}, asked: map[tenure]events.SeatID{},
			fenced: map[events.SeatID]uint64{}, fences: map[events.SeatID]Stored{},
		}
	}
	return c.directories[id]
}

func (c *holderCheck) fold(s Stored) {
	switch f := s.Fact.(type) {
	case *events.InstanceAdded:
		c.added(s, occupant{f.Node, f.Service, f.Incarnation})
	case *events.InstanceRemoved:
		c.gone[occupant{f.Node, f.Service, f.Incarnation}] = true
	case *events.DirectoryMapped:
		c.mapped(s, events.SeatID{Directory: f.Directory}, f.Epoch)
	case *events.CopyMapped:
		c.mapped(s, events.SeatID{Directory: f.Directory, Node: f.Node}, f.Epoch)
	case *events.DirectoryFenced:
		c.fenced(s, events.SeatID{Directory: f.Directory}, f)
	case *events.CopyFenced:
		c.fenced(s, events.SeatID{Directory: f.Directory, Node: f.Node}, (*events.DirectoryFenced)(f))
	case *events.AcquireRequested:
		c.asked(s, f.Assignment)
	case *events.ReleaseRequested:
		d := c.directory(f.Directory)
		d.pending[f.Operation] = f.Assignment
		d.asked[tenure{f.Incarnation, f.Epoch}] = f.Seat()
	case *events.AcquireAcknowledged:
		if d := c.directory(f.Directory); d.answered(f.Assignment) && f.Code != "" && f.Code != "fenced" {
			delete(d.holds, heldBy(f.Assignment))
		}
	case *events.ReleaseAcknowledged:
		if d := c.directory(f.Directory); d.answered(f.Assignment) && (f.Code == "" && f.Quiesced || f.Code == "not_found") {
			delete(d.holds, heldBy(f.Assignment))
		}
	case *events.PositionsFenced:
		c.directory(f.Directory).fences[f.Seat()] = s
	case *events.PositionCommitted:
		if f.Incarnation != "" {
			d := c.directory(f.Directory)
			d.said = append(d.said, word{s, f})
		}
	}
}

func (c *holderCheck) added(s Stored, who occupant) {
	if c.gone[who] {
		c.fault(s, "%v comes back", who)
	}
	if before := c.alive[who.vague()]; before != "" && before != who.incarnation {
		c.gone[occupant{who.node, who.service, before}] = true
	}
	c.alive[who.vague()] = who.incarnation
}

func (c *holderCheck) mapped(s Stored, seat events.SeatID, epoch uint64) {
	d := c.directory(seat.Directory)
	if epoch <= max(d.mapped, d.fenced[seat]) {
		c.fault(s, "epoch %d of %s follows %d, and %d is fenced", epoch, seat.Token(), d.mapped, d.fenced[seat])
	}
	d.mapped = max(d.mapped, epoch)
}

func (c *holderCheck) fenced(s Stored, seat events.SeatID, f *events.DirectoryFenced) {
	d := c.directory(f.Directory)
	if !c.gone[occupant{f.Node, f.Service, f.Incarnation}] {
		c.fault(s, "%+v is fenced while it lives", f)
	}
	fence, ok := d.fences[seat].Fact.(*events.PositionsFenced)
	// The stream keeps the newest fence only: one of a later epoch may have taken the place.
	if d.fenced[seat] = max(d.fenced[seat], f.Epoch); ok && fence.Epoch < f.Epoch {
		c.fault(s, "epoch %d is called fenced, and %d is", f.Epoch, fence.Epoch)
	}
	for who, a := range d.holds {
		if who.seat == seat && a.Epoch <= f.Epoch {
			delete(d.holds, who)
		}
	}
}

func (c *holderCheck) asked(s Stored, a events.Assignment) {
	d := c.directory(a.Directory)
	for who, other := range d.holds {
		if who != heldBy(a) && (who.seat == a.Seat() || who.node == a.Node) {
			c.fault(s, "%+v is asked while this one may hold it: %+v", a, other)
		}
	}
	if fenced := d.fenced[a.Seat()]; fenced > 0 && a.Epoch <= fenced {
		c.fault(s, "epoch %d is asked for, and %d is fenced", a.Epoch, fenced)
	}
	d.holds[heldBy(a)], d.pending[a.Operation] = a, a
	d.asked[tenure{a.Incarnation, a.Epoch}] = a.Seat()
}

// answered reports whether an acknowledgement is the first for its request.
func (d *heldDirectory) answered(a events.Assignment) bool {
	asked, ok := d.pending[a.Operation]
	if !ok || asked != a {
		return false
	}
	delete(d.pending, a.Operation)
	return true
}

func (c *holderCheck) checkPositions() {
	for _, id := range slices.Sorted(maps.Keys(c.directories)) {
		d := c.directories[id]
		for seat, epoch := range d.fenced {
			if fence, _ := d.fences[seat].Fact.(*events.PositionsFenced); fence == nil || fence.Epoch < epoch {
				c.faults = append(c.faults, fmt.Sprintf("directory %s: epoch %d is called fenced, and POSITIONS has %+v", seat.Token(), epoch, fence))
			}
		}
		for _, s := range d.said {
			f := s.position
			seat, asked := d.asked[tenure{f.Incarnation, f.Epoch}]
			if !asked {
				c.fault(s.Stored, "%s says it in epoch %d as %s, which was asked for nothing", f.Client, f.Epoch, f.Incarnation)
			}
			if fence, ok := d.fences[seat].Fact.(*events.PositionsFenced); ok && s.Sequence > d.fences[seat].Sequence && f.Epoch <= fence.Epoch {
				c.fault(s.Stored, "%s says it in epoch %d as %s, behind the fence of epoch %d", f.Client, f.Epoch, f.Incarnation, fence.Epoch)
			}
		}
	}
}

// Fence publishes what policy does before a directory is given on: whoever holds it in an
// epoch up to this one is gone.
func (s *Site) Fence(t testing.TB, id events.DirectoryID, epoch uint64) {
	t.Helper()
	fence := &events.PositionsFenced{Directory: id, Epoch: epoch, At: events.InstantOf(time.Now())}
	if _, err := s.Bus.Publish(t.Context(), events.StreamPositions, fence); err != nil {
		t.Fatalf("fence: %v", err)
	}
}
