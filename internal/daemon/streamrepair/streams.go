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

// left is what is left of one stream.
type left struct {
	events.Stream
	absent      bool
	damaged     bool
	first, last uint64 // sequences; last < first when it holds nothing
	messages    []bus.Message
	lost        []string // subjects of messages that cannot be read, where the stream keeps the last of each
}

// read reads what is left of a stream.
func read(ctx context.Context, b *bus.Bus, s events.Stream) (left, error) {
	l := left{Stream: s, first: 1}
	state, err := b.State(ctx, s.Name)
	if errors.Is(err, bus.ErrNotFound) {
		l.absent = true
		return l, nil
	}
	if err != nil {
		return l, err
	}
	l.first, l.last = state.First, state.Last
	l.damaged, err = b.Readable(ctx, s.Name, 0, l.keep)
	if err != nil || !l.damaged || !s.LastPerSubject {
		return l, err
	}
	subjects, err := b.Subjects(ctx, s.Name)
	if err != nil {
		return l, err
	}
	for _, m := range l.messages {
		if i, ok := slices.BinarySearch(subjects, m.Subject); ok {
			subjects = slices.Delete(subjects, i, i+1)
		}
	}
	l.lost = subjects
	return l, nil
}

func (l *left) keep(m bus.Message) error {
	m.Data = slices.Clone(m.Data)
	l.messages = append(l.messages, m)
	return nil
}

// missing returns how many messages cannot be read.
func (l left) missing() int {
	if l.LastPerSubject {
		return len(l.lost)
	}
	return int(l.last+1-l.first) - len(l.messages)
}

// refilled is a stream as it is to be.
type refilled struct {
	events.Stream
	first    uint64
	messages []bus.Message
}

// refill puts in the place of each message that cannot be read one that says nothing, and facts
// behind them all. Of a stream that keeps the last message of each subject the places do not
// matter: it goes on behind its end.
func (l left) refill(facts ...events.Fact) (refilled, error) {
	r := refilled{Stream: l.Stream, first: max(l.first, 1)}
	if l.LastPerSubject {
		r.first, r.messages = l.last+1, l.messages
	} else if l.last >= l.first {
		next := l.first
		for _, m := range append(slices.Clip(l.messages), bus.Message{Sequence: l.last + 1}) {
			for ; next < m.Sequence; next++ {
				filler, err := message(nothing(l.Name))
				if err != nil {
					return r, err
				}
				r.messages = append(r.messages, filler)
			}
			if m.Sequence <= l.last {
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

// nobody is a name that nothing has.
const nobody = "unreadable"

// nothing returns a fact that changes nothing for those who read a stream.
func nothing(stream string) events.Fact {
	switch stream {
	case events.StreamPools:
		return &events.MirrorDisabled{Pool: "/" + nobody} // no pool can be called so
	case events.StreamDirectories:
		return &events.PromotionWithdrawn{Directory: nobody, Pool: nobody}
	case events.StreamInstances:
		return &events.InstanceRemoved{Node: nobody, Service: nobody, Incarnation: nobody, Reason: "left"}
	case events.StreamNotifications:
		return &events.ReleaseAcknowledged{Assignment: events.Assignment{Operation: nobody, Directory: nobody, Node: nobody}}
	}
	return &events.LifecycleNoted{What: events.Unreadable, Detail: "what was noted here cannot be read any more"}
}

// facts gives f each fact that can be read in a stream.
func (l left) facts(f func(events.Fact)) {
	for _, m := range l.messages {
		if fact, err := events.Unmarshal(m.Data); err == nil {
			f(fact)
		}
	}
}

// looks is how often a stream is looked at in which somebody may have replaced a message meanwhile.
const looks = 3

// Damaged returns which streams of a site have messages that cannot be read, or have lost some as
// the copies in its data folder show. One to which others write meanwhile may be among them
// without cause.
func Damaged(ctx context.Context, s *natsd.Server, data string, log *slog.Logger) ([]string, error) {
	b, err := connect(s, log)
	if err != nil {
		return nil, err
	}
	defer b.Close()
	var damaged []string
	var pools, directories left
	for _, stream := range events.SiteStreams() {
		hurt, keep := true, func(bus.Message) error { return nil }
		switch stream.Name {
		case events.StreamPools:
			keep = pools.keep
		case events.StreamDirectories:
			keep = directories.keep
		}
		for try := 0; hurt && (try == 0 || stream.LastPerSubject && try < looks); try++ {
			hurt, err = b.Readable(ctx, stream.Name, 0, keep)
			if err = ignoreMissing(err); err != nil {
				return nil, fmt.Errorf("look for damage: %w", err)
			}
		}
		if hurt {
			damaged = append(damaged, stream.Name)
		}
	}
	if err := s.ReadFailure(); err != nil {
		return nil, err
	}
	if !slices.Contains(damaged, events.StreamPools) && pools.misses(directories.directories()) {
		damaged = append(damaged, events.StreamPools)
	}
	if !slices.Contains(damaged, events.StreamDirectories) {
		missed, err := missed(data, directories.directories())
		if err != nil {
			return nil, err
		}
		if missed {
			damaged = append(damaged, events.StreamDirectories)
		}
	}
	return damaged, nil
}

// misses reports whether there is a directory in a pool that POOLS has never heard of.
func (l left) misses(directories map[events.DirectoryID]*directory) bool {
	created := map[string]bool{}
	l.facts(func(fact events.Fact) {
		if f, ok := fact.(*events.PoolCreated); ok {
			created[f.Pool] = true
		}
	})
	return slices.ContainsFunc(staying(directories), func(d *directory) bool { return !created[d.name.Pool] })
}

// missed reports whether there is a copy of a directory that DIRECTORIES has never heard of. After
// a kill the server cuts a stream off where a message is damaged, and says nothing. A directory
// is known, durably, before there is a copy, and for ever.
func missed(data string, known map[events.DirectoryID]*directory) (bool, error) {
	ids, err := site.CopiesIn(data)
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(ids, func(id events.DirectoryID) bool {
		if known[id] != nil {
			return false
		}
		identity, _, err := store.Peek(vfs.OS(), site.Node{Data: data}.ReplicaDir(id))
		return err == nil && identity.Directory == id // else it is something that was put there
	}), nil
}

// Lasting returns those of some streams that are only made anew when an operator asks for it.
func Lasting(streams []string) []string {
	return slices.DeleteFunc(slices.Clone(streams), func(s string) bool {
		return s != events.StreamPools && s != events.StreamDirectories
	})
}

// list joins names for people.
func list(names []string) string { return strings.Join(names, ", ") }
