package streamrepair

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/cluster/site"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
)

// remnant is the readable part of one stream.
type remnant struct {
	events.Stream
	absent      bool
	damaged     bool
	first, last uint64 // sequences; last < first when it holds nothing
	messages    []bus.Message
	lost        []string // the subjects of unreadable messages; only if the stream keeps the last message of each subject
}

// readRemnant reads the readable messages of a stream.
func readRemnant(ctx context.Context, b *bus.Bus, s events.Stream) (remnant, error) {
	rem := remnant{Stream: s, first: 1}
	state, err := b.State(ctx, s.Name)
	if errors.Is(err, bus.ErrNotFound) {
		rem.absent = true
		return rem, nil
	}
	if err != nil {
		return rem, err
	}
	rem.first, rem.last = state.First, state.Last
	rem.damaged, err = b.Readable(ctx, s.Name, 0, rem.add)
	if err != nil || !rem.damaged || !s.LastPerSubject {
		return rem, err
	}
	subjects, err := b.Subjects(ctx, s.Name)
	if err != nil {
		return rem, err
	}
	for _, m := range rem.messages {
		if i, ok := slices.BinarySearch(subjects, m.Subject); ok {
			subjects = slices.Delete(subjects, i, i+1)
		}
	}
	rem.lost = subjects
	return rem, nil
}

func (rem *remnant) add(m bus.Message) error {
	m.Data = slices.Clone(m.Data)
	rem.messages = append(rem.messages, m)
	return nil
}

// missingCount returns how many messages cannot be read.
func (rem remnant) missingCount() int {
	if rem.LastPerSubject {
		return len(rem.lost)
	}
	return int(rem.last+1-rem.first) - len(rem.messages)
}

// rebuiltStream is the content of a stream after its repair.
type rebuiltStream struct {
	events.Stream
	first    uint64
	messages []bus.Message
}

// refill returns the repaired stream: a filler in place of each unreadable message, and then facts. In a stream that
// keeps only the last message of each subject, sequences do not matter, so all its messages are renumbered after its
// old end.
func (rem remnant) refill(facts ...events.Fact) (rebuiltStream, error) {
	r := rebuiltStream{Stream: rem.Stream, first: max(rem.first, 1)}
	if rem.LastPerSubject {
		r.first, r.messages = rem.last+1, rem.messages
	} else if rem.last >= rem.first {
		next := rem.first
		for _, m := range append(slices.Clip(rem.messages), bus.Message{Sequence: rem.last + 1}) {
			for ; next < m.Sequence; next++ {
				filler, err := message(fillerFact(rem.Name))
				if err != nil {
					return r, err
				}
				r.messages = append(r.messages, filler)
			}
			if m.Sequence <= rem.last {
				r.messages = append(r.messages, m)
			}
			next = m.Sequence + 1
		}
	}
	for _, f := range facts {
		m, err := message(f)
		if err != nil {
			return r, err
		}
		r.messages = append(r.messages, m)
	}
	return r, nil
}

func message(f events.Fact) (bus.Message, error) {
	data, err := events.Marshal(f)
	return bus.Message{Subject: f.Subject(), Data: data}, err
}

// placeholder is a name that no real object has.
const placeholder = "unreadable"

// fillerFact returns a fact that has no effect on the readers of a stream.
func fillerFact(stream string) events.Fact {
	switch stream {
	case events.StreamPools:
		return &events.MirrorDisabled{Pool: "/" + placeholder} // not a valid pool name
	case events.StreamDirectories:
		return &events.PromotionWithdrawn{Directory: placeholder, Pool: placeholder}
	case events.StreamInstances:
		return &events.InstanceRemoved{Node: placeholder, Service: placeholder, Incarnation: placeholder, Reason: "left"}
	case events.StreamNotifications:
		return &events.ReleaseAcknowledged{Assignment: events.Assignment{Operation: placeholder, Directory: placeholder, Node: placeholder}}
	}
	return &events.LifecycleNoted{What: events.Unreadable, Detail: "what was noted here cannot be read any more"}
}

// facts calls f for each readable fact of the stream.
func (rem remnant) facts(f func(events.Fact)) {
	for _, m := range rem.messages {
		if fact, err := events.Unmarshal(m.Data); err == nil {
			f(fact)
		}
	}
}

// scansMax is how often to scan a stream in which a concurrent writer may have replaced a message.
const scansMax = 3

// Damaged returns the streams of a site that have unreadable messages, or that have lost messages according to other
// streams or the copies in the data folder. A stream with concurrent writers may be reported falsely.
func Damaged(ctx context.Context, s *natsd.Server, data string, log *slog.Logger) ([]string, error) {
	b, err := connect(s, log)
	if err != nil {
		return nil, err
	}
	defer b.Close()
	var damaged []string
	var pools, directories remnant
	for _, stream := range events.SiteStreams() {
		unreadable, keep := true, func(bus.Message) error { return nil }
		switch stream.Name {
		case events.StreamPools:
			keep = pools.add
		case events.StreamDirectories:
			keep = directories.add
		}
		for try := 0; unreadable && (try == 0 || stream.LastPerSubject && try < scansMax); try++ {
			unreadable, err = b.Readable(ctx, stream.Name, 0, keep)
			if err = ignoreMissing(err); err != nil {
				return nil, fmt.Errorf("look for damage: %w", err)
			}
		}
		if unreadable {
			damaged = append(damaged, stream.Name)
		}
	}
	if err := s.ReadFailure(); err != nil {
		return nil, err
	}
	if !slices.Contains(damaged, events.StreamPools) && pools.lacksPool(directories.directories()) {
		damaged = append(damaged, events.StreamPools)
	}
	if !slices.Contains(damaged, events.StreamDirectories) {
		unknown, err := hasUnknownCopy(data, directories.directories())
		if err != nil {
			return nil, err
		}
		if unknown {
			damaged = append(damaged, events.StreamDirectories)
		}
	}
	return damaged, nil
}

// lacksPool reports whether a directory is in a pool that POOLS does not record.
func (rem remnant) lacksPool(directories map[events.DirectoryID]*directory) bool {
	created := map[string]bool{}
	rem.facts(func(fact events.Fact) {
		if f, ok := fact.(*events.PoolCreated); ok {
			created[f.Pool] = true
		}
	})
	return slices.ContainsFunc(existing(directories), func(d *directory) bool { return !created[d.name.Pool] })
}

// hasUnknownCopy reports whether there is a copy of a directory that DIRECTORIES does not record. That reveals a loss:
// after a kill the server silently truncates a stream at a damaged message. A directory is recorded durably before it
// has a copy, and the record is never deleted.
func hasUnknownCopy(data string, known map[events.DirectoryID]*directory) (bool, error) {
	ids, err := site.CopiesIn(data)
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(ids, func(id events.DirectoryID) bool {
		if known[id] != nil {
			return false
		}
		identity, _, err := store.Peek(vfs.OS(), site.Node{Data: data}.ReplicaDir(id))
		return err == nil && identity.Directory == id // otherwise it is a foreign folder
	}), nil
}

// NeedOperator returns the subset of streams that is rebuilt only on an operator's request.
func NeedOperator(streams []string) []string {
	return slices.DeleteFunc(slices.Clone(streams), func(s string) bool {
		return s != events.StreamPools && s != events.StreamDirectories
	})
}

func joinNames(names []string) string { return strings.Join(names, ", ") }
