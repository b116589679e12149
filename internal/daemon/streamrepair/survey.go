package streamrepair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/cluster/site"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
)

// witness is what the copies here, the journals and the other streams say of a directory.
type witness struct {
	id    events.DirectoryID
	name  events.DirectoryName
	owned bool   // it began at this site, as far as a copy tells that nobody has written to
	epoch uint64 // the highest that anybody names
	node  string // that held it last
	tag   *events.TagClaimed
	// copied: there is a copy here; unlogged: and no journal that it could go on from.
	copied, unlogged bool
	history          string // as its copy here says
	// second: the tags of this site in it may be those of a directory in another pool.
	second bool
	// clonedFrom is what acquires said: a drill stays one.
	clonedFrom *events.Source
}

// survey is everything that is left of a site.
type survey struct {
	home      site.Home
	streams   map[string]left
	witnesses map[events.DirectoryID]*witness
	broken    []brokenCopy
}

// brokenCopy is a copy whose metadata are damaged or missing.
type brokenCopy struct {
	id     events.DirectoryID
	folder string
	cause  error
	// whole: the journal here begins at the beginning of the history, so that a copy can be made
	// of it alone.
	whole bool
}

func (s *survey) witness(id events.DirectoryID) *witness {
	w := s.witnesses[id]
	if w == nil {
		w = &witness{id: id}
		s.witnesses[id] = w
	}
	return w
}

// lookAround reads everything that is left of a site. It changes nothing.
func lookAround(ctx context.Context, b *bus.Bus, data string) (*survey, error) {
	s := &survey{streams: map[string]left{}, witnesses: map[events.DirectoryID]*witness{}}
	var err error
	if s.home, err = site.ReadHome(data); err != nil {
		return nil, err
	}
	for _, stream := range events.SiteStreams() {
		if s.streams[stream.Name], err = read(ctx, b, stream); err != nil {
			return nil, err
		}
	}
	s.goOn()
	s.hearStreams()
	if err := s.lookIntoCopies(data); err != nil {
		return nil, err
	}
	if l := s.streams[events.StreamDirectories]; !l.damaged && !l.absent {
		if l.damaged, err = missed(data, l.directories()); err != nil {
			return nil, err
		}
		s.streams[l.Name] = l
	}
	if l := s.streams[events.StreamPools]; !l.absent {
		l.damaged = l.damaged || l.misses(s.directories())
		s.streams[l.Name] = l
	}
	if err := s.lookIntoJournals(ctx, b); err != nil {
		return nil, err
	}
	s.findSecondCopies()
	return s, nil
}

// goOn has streams that have lost their end go on behind what was noted of them in others.
func (s *survey) goOn() {
	noted := map[string]uint64{}
	for _, l := range s.streams {
		l.facts(func(fact events.Fact) {
			switch f := fact.(type) {
			case *events.TurnDerived:
				noted[f.Cause.Stream] = max(noted[f.Cause.Stream], f.Cause.Sequence)
			case *events.LifecycleNoted:
				if f.Cause != nil {
					noted[f.Cause.Stream] = max(noted[f.Cause.Stream], f.Cause.Sequence)
				}
			}
		})
	}
	for name, l := range s.streams {
		if l.last < noted[name] {
			if l.last < l.first {
				l.first = noted[name] + 1
			}
			l.last = noted[name]
			s.streams[name] = l
		}
	}
}

// hearStreams takes from the streams what they say of directories.
func (s *survey) hearStreams() {
	held := func(a events.Assignment) {
		w := s.witness(a.Directory)
		w.epoch = max(w.epoch, a.Epoch)
	}
	named := func(id events.DirectoryID, pool, path string) {
		if id != "" && path != "" {
			s.witness(id).name = events.DirectoryName{Pool: pool, Path: path}
		}
	}
	for _, l := range s.streams {
		l.facts(func(fact events.Fact) {
			switch f := fact.(type) {
			case *events.AcquireRequested:
				held(f.Assignment)
				named(f.Directory, f.Pool, f.Path)
				s.witness(f.Directory).clonedFrom = cmp.Or(f.ClonedFrom, s.witness(f.Directory).clonedFrom)
			case *events.AcquireAcknowledged:
				if held(f.Assignment); f.Code == "" && !f.Copy {
					s.witness(f.Directory).node = f.Node
				}
			case *events.PositionsFenced:
				held(events.Assignment{Directory: f.Directory, Epoch: f.Epoch})
			case *events.PositionCommitted:
				held(events.Assignment{Directory: f.Directory, Epoch: f.Epoch})
			case *events.LifecycleNoted:
				named(f.Directory, f.Pool, f.Path)
			}
		})
	}
	for id, d := range s.directories() {
		w := s.witness(id)
		w.name, w.node = d.name, cmp.Or(d.owner.node, w.node)
		for _, seat := range d.seats() {
			w.epoch = max(w.epoch, seat.epoch, seat.fenced)
		}
	}
}

func (s *survey) directories() map[events.DirectoryID]*directory {
	return s.streams[events.StreamDirectories].directories()
}

// lookIntoCopies learns from the copies in a data folder whose they are, and their last tags.
func (s *survey) lookIntoCopies(data string) error {
	ids, err := site.CopiesIn(data)
	if err != nil {
		return err
	}
	for _, id := range ids {
		dir := site.Node{Data: data}.ReplicaDir(id)
		identity, tags, err := store.Peek(vfs.OS(), dir)
		switch {
		case errors.Is(err, store.ErrNotFound):
			continue
		case store.Unavailable(err):
			return fmt.Errorf("%w; the copy may be whole, so nothing was changed: remove the cause, or move its folder away", err)
		case err != nil:
			s.broken = append(s.broken, brokenCopy{id: id, folder: dir, cause: err})
			continue
		}
		w := s.witness(id)
		w.name, w.owned, w.copied = identity.Name, identity.History == string(id), true
		w.history = identity.History
		for _, t := range tags {
			w.claimed(&t)
		}
	}
	return nil
}

// claimed notes a tag, if it is the newest one.
func (w *witness) claimed(t *events.TagClaimed) {
	if w.tag == nil || w.tag.Tag < t.Tag {
		w.tag = t
	}
}

// lookIntoJournals learns the last tag of each directory that has a journal here.
func (s *survey) lookIntoJournals(ctx context.Context, b *bus.Bus) error {
	who := s.identity()
	for id, w := range s.witnesses {
		if w.name.Path == "" {
			continue
		}
		journal := events.JournalStream(w.name, id)
		if _, err := b.State(ctx, journal); errors.Is(err, bus.ErrNotFound) {
			w.unlogged = w.copied && w.tag != nil
			continue
		}
		m, err := b.Last(ctx, journal, events.TagSubject(who.Name, id))
		if err != nil {
			if ignoreMissing(err) != nil {
				return err
			}
			continue // the journal began behind it
		}
		if t, err := events.DecodeTagClaimed(m.Data); err == nil {
			w.claimed(t)
		}
	}
	for i := range s.broken {
		c := &s.broken[i]
		first, err := firstOfJournal(ctx, b, s.witness(c.id).name, c.id)
		if err != nil {
			return err
		}
		if first != nil {
			position, _ := first.Continues()
			c.whole = position == 0
		}
	}
	return nil
}

func ignoreMissing(err error) error {
	if errors.Is(err, bus.ErrNotFound) {
		return nil
	}
	return err
}

// identity returns who the site is: as POOLS says last, unless its data folder remembers what can
// be read there no more. Zero: neither knows.
func (s *survey) identity() site.Site {
	home := site.Site{UUID: s.home.Site, Name: s.home.Name, Number: s.home.Number}
	var last site.Site
	remembered := home.UUID == ""
	s.streams[events.StreamPools].facts(func(fact events.Fact) {
		if f, ok := fact.(*events.SiteNumbered); ok && (home.UUID == "" || f.Site == home.UUID) {
			last = site.Site{UUID: f.Site, Name: f.Name, Number: f.Number}
			remembered = remembered || last == home
		}
	})
	if remembered {
		return last
	}
	return home
}

// role returns what this site's copy of a directory is by the last tag that anybody here knows.
func (w *witness) role(site string) events.Role {
	if w.tag == nil && w.owned || w.tag != nil && w.tag.Site == site && w.tag.Reason != events.TagDemoted && !w.second {
		return events.Master
	}
	return events.Slave
}

// known returns the witnesses that know the name of their directory, by name.
func (s *survey) known() []*witness {
	var all []*witness
	for _, w := range s.witnesses {
		if w.name.Path != "" {
			all = append(all, w)
		}
	}
	slices.SortFunc(all, func(a, b *witness) int {
		return cmp.Or(cmp.Compare(a.name.String(), b.name.String()), cmp.Compare(a.id, b.id))
	})
	return all
}
