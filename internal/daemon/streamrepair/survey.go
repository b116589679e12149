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

// evidence is the information about a directory from the local copies, the journals and the other streams.
type evidence struct {
	id    events.DirectoryID
	name  events.DirectoryName
	owned bool   // its copy shows that it was created at this site; this decides if it has no tag yet
	epoch uint64 // the highest found anywhere
	node  string // its last host
	tag   *events.TagClaimed
	// copied is set if there is a local copy, and unlogged if that copy has no journal to continue from.
	copied, unlogged bool
	history          string // according to the local copy
	// secondCopy is set if the directory may be a replica of another pool of this site. Its tags then name this site, but
	// do not show that it is primary.
	secondCopy bool
	// clonedFrom is taken from acquire requests, so that a drill stays a drill.
	clonedFrom *events.Source
}

// survey is everything that is still readable of a site: its streams, and the evidence about its directories.
type survey struct {
	home     site.Home
	streams  map[string]remnant
	evidence map[events.DirectoryID]*evidence
	broken   []brokenCopy
}

// brokenCopy is a copy whose metadata are damaged or missing.
type brokenCopy struct {
	id     events.DirectoryID
	folder string
	cause  error
	// whole is set if the local journal starts at the beginning of the history and refers to no parcel, so that a copy can
	// be built from it alone.
	whole bool
}

func (s *survey) evidenceFor(id events.DirectoryID) *evidence {
	e := s.evidence[id]
	if e == nil {
		e = &evidence{id: id}
		s.evidence[id] = e
	}
	return e
}

// takeSurvey reads everything that is left of a site. It changes nothing.
func takeSurvey(ctx context.Context, b *bus.Bus, data string) (*survey, error) {
	s := &survey{streams: map[string]remnant{}, evidence: map[events.DirectoryID]*evidence{}}
	var err error
	if s.home, err = site.ReadHome(data); err != nil {
		return nil, err
	}
	for _, stream := range events.SiteStreams() {
		if s.streams[stream.Name], err = readRemnant(ctx, b, stream); err != nil {
			return nil, err
		}
	}
	s.restoreEnds()
	s.scanStreams()
	if err := s.scanCopies(data); err != nil {
		return nil, err
	}

	// A stream that seems whole has still lost messages if it lacks what the copies or the other stream refer to.
	if rem := s.streams[events.StreamDirectories]; !rem.damaged && !rem.absent {
		if rem.damaged, err = rem.lacksCopy(ctx, b, data); err != nil {
			return nil, err
		}
		s.streams[rem.Name] = rem
	}
	if rem := s.streams[events.StreamPools]; !rem.absent {
		rem.damaged = rem.damaged || rem.lacksPool(s.directories())
		s.streams[rem.Name] = rem
	}

	if err := s.scanJournals(ctx, b); err != nil {
		return nil, err
	}
	s.markSecondCopies()
	return s, nil
}

// restoreEnds corrects the last sequence of each control stream that has lost its end. Some facts name the sequence of
// their cause in another stream, which proves that this other stream once reached that sequence.
func (s *survey) restoreEnds() {
	referenced := map[string]uint64{}
	for _, rem := range s.streams {
		rem.facts(func(fact events.Fact) {
			switch f := fact.(type) {
			case *events.TurnDerived:
				referenced[f.Cause.Stream] = max(referenced[f.Cause.Stream], f.Cause.Sequence)
			case *events.LifecycleNoted:
				if f.Cause != nil {
					referenced[f.Cause.Stream] = max(referenced[f.Cause.Stream], f.Cause.Sequence)
				}
			}
		})
	}
	for name, rem := range s.streams {
		if rem.last < referenced[name] {
			if rem.last < rem.first { // the stream is empty, and must still count as empty with its new end
				rem.first = referenced[name] + 1
			}
			rem.last = referenced[name]
			s.streams[name] = rem
		}
	}
}

// scanStreams collects what the readable facts of all control streams say about each directory: its name, its last
// host, its highest epoch, and what it was cloned from.
func (s *survey) scanStreams() {
	noteEpoch := func(a events.Assignment) {
		e := s.evidenceFor(a.Directory)
		e.epoch = max(e.epoch, a.Epoch)
	}
	noteName := func(id events.DirectoryID, pool, path string) {
		if id != "" && path != "" {
			s.evidenceFor(id).name = events.DirectoryName{Pool: pool, Path: path}
		}
	}
	for _, rem := range s.streams {
		rem.facts(func(fact events.Fact) {
			switch f := fact.(type) {
			case *events.AcquireRequested:
				noteEpoch(f.Assignment)
				noteName(f.Directory, f.Pool, f.Path)
				s.evidenceFor(f.Directory).clonedFrom = cmp.Or(f.ClonedFrom, s.evidenceFor(f.Directory).clonedFrom)
			case *events.AcquireAcknowledged:
				noteEpoch(f.Assignment)
				if f.Code == "" && !f.Copy { // it succeeded, and was for the owner's seat, not a standby's
					s.evidenceFor(f.Directory).node = f.Node
				}
			case *events.AssignmentsRestated:
				noteName(f.Directory, f.Pool, f.Path)
				s.evidenceFor(f.Directory).clonedFrom = cmp.Or(f.ClonedFrom, s.evidenceFor(f.Directory).clonedFrom)
				for _, host := range hostsOf(f) {
					noteEpoch(host.Assignment)
					if host.Acquired && !host.Assignment.Copy {
						s.evidenceFor(f.Directory).node = host.Assignment.Node
					}
				}
			case *events.PositionsFenced:
				noteEpoch(events.Assignment{Directory: f.Directory, Epoch: f.Epoch})
			case *events.PositionCommitted:
				noteEpoch(events.Assignment{Directory: f.Directory, Epoch: f.Epoch})
			case *events.LifecycleNoted:
				// Ignore a note that is older than the snapshot of DIRECTORIES. Either the snapshot names that directory too,
				// or the directory was removed.
				if f.At >= s.streams[events.StreamDirectories].snapshotAt {
					noteName(f.Directory, f.Pool, f.Path)
				}
			}
		})
	}

	for id, d := range s.directories() {
		e := s.evidenceFor(id)
		e.name = d.name
		e.node = cmp.Or(d.owner.node, e.node)
		for _, seat := range d.seats() {
			e.epoch = max(e.epoch, seat.epoch, seat.fenced)
		}
	}
}

func (s *survey) directories() map[events.DirectoryID]*directory {
	return s.streams[events.StreamDirectories].directories()
}

// scanCopies collects the identities and the last tags of the copies in a data folder.
func (s *survey) scanCopies(data string) error {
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
		if err := identity.CheckDirectory(dir, id); err != nil {
			return err
		}
		e := s.evidenceFor(id)
		// A replica that has ended may have been renamed, which its copy does not record. So take the name from the copy
		// only if the name from the streams has no suffix from such a rename.
		if events.FirstPath(e.name.Path, id) == e.name.Path {
			e.name = identity.Name
		}
		e.owned = identity.History == string(id)
		e.copied = true
		e.history = identity.History
		for _, t := range tags {
			e.addClaim(&t)
		}
	}
	return nil
}

// addClaim records a claim if its tag is the newest so far.
func (e *evidence) addClaim(t *events.TagClaimed) {
	if e.tag == nil || e.tag.Tag < t.Tag {
		e.tag = t
	}
}

// scanJournals records the last tag of each directory whose journal is in the local NATS store, and notes the copies
// that have no journal. For each copy with damaged metadata, it also finds out whether the copy can be rebuilt from its
// journal alone.
func (s *survey) scanJournals(ctx context.Context, b *bus.Bus) error {
	self := s.identity()
	for id, e := range s.evidence {
		if e.name.Path == "" {
			continue
		}
		journal := events.JournalStream(e.name, id)
		if _, err := b.State(ctx, journal); errors.Is(err, bus.ErrNotFound) {
			e.unlogged = e.copied && e.tag != nil
			continue
		}
		m, err := b.Last(ctx, journal, events.TagSubject(self.Name, id))
		if err != nil {
			if ignoreMissing(err) != nil {
				return err
			}
			continue // the journal starts after the claim
		}
		if t, err := events.DecodeTagClaimed(m.Data); err == nil {
			e.addClaim(t)
		}
	}

	for i := range s.broken {
		c := &s.broken[i]
		var rebuilt localData
		if err := rebuilt.scanJournal(ctx, b, &directory{id: c.id, name: s.evidenceFor(c.id).name}); err != nil {
			return err
		}
		// The journal's start must be readable. Damage further on is no obstacle: a reset of the journal gets past it.
		c.whole = rebuilt.end.Position > 0 && !rebuilt.lacksContent
	}
	return nil
}

func ignoreMissing(err error) error {
	if errors.Is(err, bus.ErrNotFound) {
		return nil
	}
	return err
}

// identity returns the site's UUID, name and number. Both the stream POOLS and the data folder record them. If the data
// folder has a record that is not among the readable ones in POOLS, the data folder's record is used. Otherwise the
// site's last readable record in POOLS is used. The result is zero if neither has a record.
func (s *survey) identity() site.Site {
	home := site.Site{UUID: s.home.Site, Name: s.home.Name, Number: s.home.Number}
	var last site.Site
	poolsSuffices := home.UUID == "" // the folder records no identity, or one that POOLS still has
	s.streams[events.StreamPools].facts(func(fact events.Fact) {
		if f, ok := fact.(*events.SiteNumbered); ok && (home.UUID == "" || f.Site == home.UUID) {
			last = site.Site{UUID: f.Site, Name: f.Name, Number: f.Number}
			poolsSuffices = poolsSuffices || last == home
		}
	})
	if poolsSuffices {
		return last
	}
	return home
}

// compacted reports whether POOLS shows that the site has begun to compact its control streams.
func (s *survey) compacted() bool {
	rem := s.streams[events.StreamPools]
	raised := rem.compacted
	rem.facts(func(fact events.Fact) {
		f, ok := fact.(*events.SiteNumbered)
		raised = raised || (ok && f.Compacted)
	})
	return raised
}

// role returns the role of this site's copy of a directory, according to the last tag found.
func (e *evidence) role(site string) events.Role {
	primary := e.owned
	if e.tag != nil {
		primary = e.tag.Site == site && e.tag.Reason != events.TagDemoted && !e.secondCopy
	}
	if primary {
		return events.Master
	}
	return events.Slave
}

// known returns the evidence of the directories whose name is known, sorted by name.
func (s *survey) known() []*evidence {
	var all []*evidence
	for _, e := range s.evidence {
		if e.name.Path != "" {
			all = append(all, e)
		}
	}
	slices.SortFunc(all, func(a, b *evidence) int {
		return cmp.Or(cmp.Compare(a.name.String(), b.name.String()), cmp.Compare(a.id, b.id))
	})
	return all
}

// markSecondCopies sets secondCopy for the directories that may be replicas of a directory in another pool of this same
// site. The last tag of such a replica names this site, so the tag alone would make it look like a primary. If nothing
// shows which of two directories is the original, both are marked.
func (s *survey) markSecondCopies() {
	copyPools := map[string]bool{} // the pools that follow another pool of this site
	s.streams[events.StreamPools].facts(func(fact events.Fact) {
		switch f := fact.(type) {
		case *events.PeerAdded:
			copyPools[f.Pool] = f.FollowsOwnSite()
		case *events.PoolRemoved:
			delete(copyPools, f.Pool)
		}
	})
	byPath := map[string][]*evidence{}
	for _, e := range s.known() {
		if !copyPools[e.name.Pool] {
			byPath[e.name.Path] = append(byPath[e.name.Path], e)
		}
	}
	directories := s.directories()
	for _, e := range s.known() {
		original := e.owned || (directories[e.id] != nil && directories[e.id].role == events.Master)
		mayBeCopy := copyPools[e.name.Pool] || slices.ContainsFunc(byPath[e.name.Path], e.isTwin)
		e.secondCopy = !original && mayBeCopy
	}
}

// isTwin reports whether other, a directory of the same path, is in another pool and has the same history.
func (e *evidence) isTwin(other *evidence) bool {
	sameTag := e.tag != nil && other.tag != nil && e.tag.Mark.Same(other.tag.Mark)
	sameHistory := e.history != "" && e.history == cmp.Or(other.history, string(other.id))
	return e.name.Pool != other.name.Pool && (sameTag || sameHistory)
}
