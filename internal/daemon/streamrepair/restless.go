package streamrepair

import (
	"context"
	"encoding/hex"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/stream/bus"
)

// refillNotifications says again of each seat what NOTIFICATIONS may have said last: it was
// acquired as the map has it, by somebody of whom nobody has heard, so who is gone, and is
// fenced before the seat is given on. Where that can be read nothing is said.
func refillNotifications(l left, directories map[events.DirectoryID]*directory, now events.Instant) (refilled, error) {
	asked := map[events.Assignment]bool{}
	held := map[events.SeatID]uint64{} // the newest epoch that was asked for and acknowledged
	l.facts(func(fact events.Fact) {
		switch f := fact.(type) {
		case *events.AcquireRequested:
			asked[f.Assignment] = true
		case *events.AcquireAcknowledged:
			if f.Code == "" && asked[f.Assignment] {
				held[f.Seat()] = max(held[f.Seat()], f.Epoch)
			}
		}
	})
	var said []events.Fact
	for _, d := range staying(directories) {
		for _, s := range d.seats() {
			if s.epoch == 0 || s.node == "" || held[s.id] >= s.epoch {
				continue
			}
			a := events.Assignment{
				Operation: nobody + "-" + s.id.Token(), Directory: d.id, Node: s.node, Incarnation: nobody, Role: s.role, Epoch: s.epoch,
				Copy: s != &d.owner,
			}
			said = append(said,
				&events.AcquireRequested{Assignment: a, Pool: d.name.Pool, Path: d.name.Path, At: now},
				&events.AcquireAcknowledged{Assignment: a, At: now})
		}
	}
	return l.refill(said...)
}

// refillPositions restores the fences, and has the journals wait for the clients whose word is
// lost, from their beginning on. begin returns where a directory's journal begins.
func refillPositions(l left, directories map[events.DirectoryID]*directory, peers map[string]string, begin func(*directory) (events.Mark, error), now events.Instant) (refilled, error) {
	fences := map[events.SeatID]uint64{}
	l.facts(func(fact events.Fact) {
		if f, ok := fact.(*events.PositionsFenced); ok {
			fences[f.Seat()] = f.Epoch
		}
	})
	var said []events.Fact
	for _, d := range staying(directories) {
		for _, s := range d.seats() {
			if s.fenced > fences[s.id] {
				said = append(said, &events.PositionsFenced{Directory: d.id, Node: s.id.Node, Epoch: s.fenced, At: now})
			}
		}
	}
	for _, subject := range l.lost {
		id, client, ok := clientOf(subject)
		d := directories[id]
		if !ok || d == nil || d.forgotten {
			continue
		}
		mark, err := begin(d)
		if err != nil {
			return refilled{}, err
		}
		site, _, _ := strings.Cut(client, ".")
		said = append(said, &events.PositionCommitted{
			Directory: id, Client: client, Site: peers[site], Role: events.Slave, State: events.ClientConnected, Mark: mark, At: now,
		})
	}
	return l.refill(said...)
}

// clientOf returns whose commit position is kept at a subject.
func clientOf(subject string) (id events.DirectoryID, client string, ok bool) {
	tokens := strings.Split(subject, ".")
	if len(tokens) != 4 || !strings.HasPrefix(subject, strings.TrimSuffix(events.PositionsSubject, ">")) {
		return "", "", false
	}
	id, client = events.DirectoryID(tokens[2]), nameOf(tokens[3])
	return id, client, events.PositionSubject(id, client) == subject
}

// nameOf undoes [events.Token].
func nameOf(token string) string {
	var b strings.Builder
	for i := 0; i < len(token); i++ {
		if token[i] == '=' && i+2 < len(token) {
			if c, err := hex.DecodeString(token[i+1 : i+3]); err == nil {
				b.Write(c)
				i += 2
				continue
			}
		}
		b.WriteByte(token[i])
	}
	return b.String()
}

// journalBegin returns where the first message of a directory's journal ends; nothing of one that
// is empty or not there.
func journalBegin(ctx context.Context, b *bus.Bus, d *directory) (events.Mark, error) {
	first, err := firstOfJournal(ctx, b, d.name, d.id)
	if err != nil || first == nil {
		return events.Mark{}, err
	}
	return first.Ends(), nil
}

// firstOfJournal returns the first message of a directory's journal; nil if there is none that
// can be read.
func firstOfJournal(ctx context.Context, b *bus.Bus, name events.DirectoryName, id events.DirectoryID) (events.JournalMessage, error) {
	log, err := b.ExistingLog(ctx, events.JournalStream(name, id))
	if err != nil {
		return nil, ignoreMissing(err)
	}
	state, err := log.State(ctx)
	if err != nil || state.Last < state.First {
		return nil, err
	}
	m, err := log.Get(ctx, state.First)
	if err != nil {
		return nil, ignoreMissing(err)
	}
	first, err := events.DecodeJournal(m.Data)
	if err != nil {
		return nil, nil //nolint:nilerr,nilnil // whoever opens the journal says so
	}
	return first, nil
}

func now() events.Instant { return events.InstantOf(time.Now()) }
