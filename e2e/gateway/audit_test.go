//go:build medium || long

package gateway_test

import (
	"context"
	"encoding/binary"
	"maps"
	"slices"
	"testing"

	"github.com/anishathalye/porcupine"

	"tidemark/e2e/harness"
	"tidemark/events"
)

// audit follows the journal of a site's one directory, from site to site, for what clients have asked.
type audit struct {
	t    *testing.T
	read events.Position            // up to there
	line map[events.ClientID]uint64 // each one's present run of numbers
	last map[uint64]uint64          // number, by line
	// writes has the values of registers that were written.
	writes map[uint64]loggedWrite
}

type loggedWrite struct {
	at      events.Position
	image   events.ImageID
	refused bool
}

func newAudit(t *testing.T) *audit {
	return &audit{t: t, line: map[events.ClientID]uint64{}, last: map[uint64]uint64{}, writes: map[uint64]loggedWrite{}}
}

// follow reads on at a site. No request and no write may be there twice, and each client's numbers must rise.
func (a *audit) follow(s *harness.Site) {
	a.t.Helper()
	var batches []*events.Batch
	harness.Await(a.t, harness.WaitTimeout, "read the journal at "+s.Name, func() (err error) {
		batches, err = batchesAfter(s, a.read)
		return err
	})
	for _, b := range batches {
		if after, _ := b.Continues(); b.First > 1 && after > a.read {
			a.t.Logf("the journal at %s does not have the entries from %v to %v, as after a trim or a resync", s.Name, a.read, after)
		}
		for i, e := range b.Entries {
			if at := b.Position(i); at > a.read {
				a.read = at
				a.take(e)
			}
		}
	}
}

func (a *audit) take(e events.Entry) {
	if n := e.Notice; n != nil && n.What == events.ClientJoined {
		a.line[n.Client] = n.Line
	}
	q := e.Request
	if q.Client == 0 {
		return
	}
	line := a.line[q.Client]
	if q.Number <= a.last[line] {
		a.t.Errorf("at %v request %d of client %v follows its request %d", a.read, q.Number, q.Client, a.last[line])
	}
	a.last[line] = q.Number
	if w, ok := e.Event.(events.Written); ok {
		value := binary.BigEndian.Uint64(w.Data)
		if first, twice := a.writes[value]; twice {
			a.t.Errorf("the write of %#x is at %v and at %v", value, first.at, a.read)
		}
		a.writes[value] = loggedWrite{a.read, w.Image, q.Refused}
	}
}

// demand fails the test unless each answered write to an image is in the journal: after all writes that were answered
// before it was submitted, or in one of the conflict images, if the image's guests got an error.
func (a *audit) demand(w *watchedImage, conflicts []events.ImageID) (answered, refused int) {
	a.t.Helper()
	placed := map[events.Position]porcupine.Operation{}
	for _, op := range w.history.Done {
		in := op.Input.(harness.Access)
		if op.ClientId == nobodysAccess || in.Value == 0 || !op.Output.(harness.Answer).Known {
			continue
		}
		switch logged, ok := a.writes[in.Value]; {
		case !ok:
			a.t.Fatalf("%s: the write of %#x by guest %d was answered, and is not in the journal", w.name, in.Value, op.ClientId)
		case !logged.refused:
			placed[logged.at] = op
		case w.failed.Load() && slices.Contains(conflicts, logged.image):
			refused++
		default:
			a.t.Fatalf("%s: the write of %#x is refused at %v, into image %d of %v; told: %v", w.name, in.Value, logged.at, logged.image, conflicts, w.failed.Load())
		}
	}
	var asked int64
	for _, at := range slices.Sorted(maps.Keys(placed)) {
		op := placed[at]
		if asked = max(asked, op.Call); op.Return < asked {
			a.t.Fatalf("%s: the write of %#x at %v is behind one that was asked for after its answer", w.name, op.Input.(harness.Access).Value, at)
		}
	}
	return len(placed), refused
}

// batchesAfter returns the messages of the site's one journal that end after a position.
func batchesAfter(s *harness.Site, p events.Position) (batches []*events.Batch, err error) {
	ctx, cancel := context.WithTimeout(s.T.Context(), harness.WaitTimeout/4)
	defer cancel()
	js := s.JetStream()
	defer js.Conn().Close()
	name, err := js.StreamNameBySubject(ctx, events.JournalsSubject(s.Name))
	if err != nil {
		return nil, err
	}
	stream, err := js.Stream(ctx, name)
	if err != nil {
		return nil, err
	}
	state := stream.CachedInfo().State
	for seq := state.LastSeq; seq >= state.FirstSeq; seq-- {
		raw, err := stream.GetMsg(ctx, seq)
		if err != nil {
			return nil, err
		}
		message, err := events.DecodeJournal(raw.Data)
		if err != nil {
			return nil, err
		}
		if b, ok := message.(*events.Batch); ok && b.End.Position <= p {
			break
		} else if ok {
			batches = append(batches, b)
		}
	}
	slices.Reverse(batches)
	return batches, nil
}
