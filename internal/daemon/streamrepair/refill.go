package streamrepair

import (
	"cmp"
	"context"
	"encoding/hex"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/stream/bus"
)

// refillNotifications rebuilds the stream NOTIFICATIONS from rem, its readable part. The stream may have lost the
// record that a node has acquired its seat. So for each assigned seat without such a record, it appends an acquire
// request and its acknowledgement. They name a placeholder instead of the real incarnation (run) of the node's service.
// The placeholder counts as gone, so policy fences the seat before assigning it again.
func refillNotifications(rem remnant, directories map[events.DirectoryID]*directory, now events.Instant) (rebuiltStream, error) {
	requested := map[events.Assignment]bool{}
	held := map[events.SeatID]uint64{} // the newest epoch that was requested and acknowledged
	rem.facts(func(fact events.Fact) {
		switch f := fact.(type) {
		case *events.AcquireRequested:
			requested[f.Assignment] = true
		case *events.AcquireAcknowledged:
			if f.Code == "" && requested[f.Assignment] {
				held[f.Seat()] = max(held[f.Seat()], f.Epoch)
			}
		case *events.AssignmentsRestated:
			for _, host := range hostsOf(f) {
				if a := host.Assignment; host.Acquired {
					held[a.Seat()] = max(held[a.Seat()], a.Epoch)
				}
			}
		}
	})

	var facts []events.Fact
	for _, d := range existing(directories) {
		for _, s := range d.seats() {
			vacant := s.epoch == 0 || s.node == ""
			if vacant || held[s.id] >= s.epoch {
				continue
			}
			a := events.Assignment{
				Operation: placeholder + "-" + s.id.Token(), Directory: d.id, Node: s.node, Incarnation: placeholder, Role: s.role, Epoch: s.epoch,
				Copy: s != &d.owner,
			}
			facts = append(facts,
				&events.AcquireRequested{Assignment: a, Pool: d.name.Pool, Path: d.name.Path, At: now},
				&events.AcquireAcknowledged{Assignment: a, At: now})
		}
	}
	return rem.refill(facts...)
}

// hostsOf returns the hosts of all seats of a directory, in the order of their epochs.
func hostsOf(f *events.AssignmentsRestated) []events.HostRecord {
	hosts := slices.Clone(f.Owner.Hosts)
	for _, seat := range f.Others {
		hosts = append(hosts, seat.Hosts...)
	}
	slices.SortFunc(hosts, func(a, b events.HostRecord) int { return cmp.Compare(a.Assignment.Epoch, b.Assignment.Epoch) })
	return hosts
}

// refillPositions rebuilds the stream POSITIONS from rem, its readable part. It appends the fences that DIRECTORIES
// records and POSITIONS lacks. It also puts each follower whose commit position is lost at the start of its journal, so
// that nothing is trimmed until the follower reports again. peers maps the names of sites to their UUIDs, and begin
// returns where a directory's journal starts.
func refillPositions(
	rem remnant, directories map[events.DirectoryID]*directory, peers map[string]string,
	begin func(*directory) (events.Mark, error), now events.Instant,
) (rebuiltStream, error) {
	fences := map[events.SeatID]uint64{}
	rem.facts(func(fact events.Fact) {
		if f, ok := fact.(*events.PositionsFenced); ok {
			fences[f.Seat()] = f.Epoch
		}
	})
	var facts []events.Fact
	for _, d := range existing(directories) {
		for _, s := range d.seats() {
			if s.fenced > fences[s.id] {
				facts = append(facts, &events.PositionsFenced{Directory: d.id, Node: s.id.Node, Epoch: s.fenced, At: now})
			}
		}
	}

	for _, subject := range rem.lost {
		id, follower, ok := followerOf(subject)
		d := directories[id]
		if !ok || d == nil || d.forgotten {
			continue
		}
		mark, err := begin(d)
		if err != nil {
			return rebuiltStream{}, err
		}
		site, _, _ := strings.Cut(follower, ".")
		facts = append(facts, &events.PositionCommitted{
			Directory: id, Client: follower, Site: peers[site], Role: events.Slave, State: events.ClientConnected, Mark: mark, At: now,
		})
	}
	return rem.refill(facts...)
}

// followerOf parses the subject of a commit position into its directory and follower.
func followerOf(subject string) (id events.DirectoryID, follower string, ok bool) {
	tokens := strings.Split(subject, ".")
	if len(tokens) != 4 || !strings.HasPrefix(subject, strings.TrimSuffix(events.PositionsSubject, ">")) {
		return "", "", false
	}
	id = events.DirectoryID(tokens[2])
	follower = decodeToken(tokens[3])
	return id, follower, events.PositionSubject(id, follower) == subject
}

// decodeToken undoes [events.Token].
func decodeToken(token string) string {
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

// journalBegin returns the end mark of the first message of a directory's journal, or zero if there is none that can be read.
func journalBegin(ctx context.Context, b *bus.Bus, d *directory) (none events.Mark, _ error) {
	log, err := b.ExistingLog(ctx, events.JournalStream(d.name, d.id))
	if err != nil {
		return none, ignoreMissing(err)
	}
	state, err := log.State(ctx)
	if err != nil || state.Last < state.First {
		return none, err
	}
	m, err := log.Get(ctx, state.First)
	if err != nil {
		return none, ignoreMissing(err)
	}
	first, err := events.DecodeJournal(m.Data)
	if err != nil {
		return none, nil //nolint:nilerr // the host reports that when it opens the journal
	}
	return first.Ends(), nil
}

func now() events.Instant { return events.InstantOf(time.Now()) }
