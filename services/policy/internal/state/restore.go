package state

import (
	"maps"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// restore applies a snapshot of one control stream. It discards the part of the state that came from that stream, and
// folds the snapshot's facts instead.
func (s *State) restore(snapshot *events.StreamSnapshot) {
	former := *s
	s.clearStream(snapshot.Stream)
	for seq, fact := range events.Expand(0, snapshot) {
		s.Evolve(seq, fact)
	}
	if snapshot.Stream != events.StreamDirectories {
		return
	}

	// Carry over the timers of proposals, which no fact records, and drop what POSITIONS said of the directories that
	// the snapshot has left out.
	for _, directories := range []map[events.DirectoryID]*Directory{former.Directories, former.Forgotten} {
		for id, was := range directories {
			if d := s.Directories[id]; d != nil && d.Proposal.Sequence == was.Proposal.Sequence {
				d.Proposal.HasTimer = was.Proposal.HasTimer
			}
			if !s.knows(id) {
				delete(s.Measures, id)
				delete(s.NodeMeasures, id)
				delete(s.Reports, id)
				delete(s.Commits, id)
			}
		}
	}
}

// knows reports whether a directory exists, or is forgotten and not left out by a snapshot yet.
func (s *State) knows(id events.DirectoryID) bool {
	return s.Directories[id] != nil || s.Forgotten[id] != nil
}

// clearStream undoes the facts of a stream, except those whose effect never ends, such as the retirement of a node.
func (s *State) clearStream(stream string) {
	empty := NewState()
	switch stream {
	case events.StreamPools:
		s.Site = empty.Site
		s.Pools = empty.Pools
		s.Removed = empty.Removed
		s.Invited = empty.Invited
	case events.StreamDirectories:
		for _, d := range s.Directories {
			s.addAllLoads(d, -1)
		}
		s.Directories = empty.Directories
		s.Names = empty.Names
		s.Mapped = empty.Mapped
		s.Renamed = empty.Renamed
		s.Forgotten = empty.Forgotten
		s.Epochs = empty.Epochs
		s.Schedules = empty.Schedules
		s.Drills = empty.Drills
		s.Trees.Marks = empty.Trees.Marks
		s.Trees.Excluded = empty.Trees.Excluded
		s.Trees.Local = empty.Trees.Local
	case events.StreamInstances:
		for k := range s.Instances {
			s.changeShare(k, func(h *Share) { h.Alive = false })
		}
		s.Traits = empty.Traits
		s.Instances = empty.Instances
		s.Silent = empty.Silent
		s.Gone = empty.Gone
		s.Addresses = empty.Addresses
	case events.StreamNotifications:
		s.Assignments = empty.Assignments
	}
}

// restated returns the record of a directory for a snapshot.
func (d *Directory) restated() *events.DirectoryRestated {
	f := &events.DirectoryRestated{
		Directory: d.ID, Pool: d.Name.Pool, Owner: events.SeatRecord(d.Mapping.Owner), Faults: d.Mapping.Faults,
		Owned: d.Owned, SoftMasters: d.SoftMasters, History: d.History,
	}
	for _, node := range slices.Sorted(maps.Keys(d.Mapping.Copies)) {
		f.Copies = append(f.Copies, events.SeatRecord(d.Mapping.Copies[node]))
	}
	if d.Resync != (Resync{}) {
		f.Resync = new(events.ResyncRecord(d.Resync))
	}
	return f
}

// applyRestated applies a snapshot's record of a directory, which replaces the directory's seats and some other fields.
// It also updates what is derived from the seats: the nodes' loads, the index of owners, and the last epoch of a
// removed directory's name.
func (s *State) applyRestated(f *events.DirectoryRestated) {
	if d := s.Forgotten[f.Directory]; d != nil {
		d.restate(f)
		s.Epochs[d.Name] = max(s.Epochs[d.Name], d.Mapping.epoch())
	}
	s.changeDirectory(f.Directory, func(d *Directory) {
		s.addAllLoads(d, -1)
		s.unmap(d)
		d.restate(f)
		s.addAllLoads(d, 1)
		if d.Mapping.Owner.Epoch > 0 {
			s.recordMapped(d)
		}
	})
}

// restate overwrites the directory's seats, and the other fields that a snapshot's record carries, with the values in
// f.
func (d *Directory) restate(f *events.DirectoryRestated) {
	d.Mapping = Mapping{Owner: Seat(f.Owner), Faults: f.Faults}
	for _, seat := range f.Copies {
		d.Mapping.setCopy(Seat(seat))
	}
	d.Owned = f.Owned
	d.SoftMasters = f.SoftMasters
	d.History = f.History
	d.Resync = Resync{}
	if f.Resync != nil {
		d.Resync = Resync(*f.Resync)
	}
}

// restated returns the record of a directory's answered requests for a snapshot.
func (a *Assignments) restated(id events.DirectoryID) *events.AssignmentsRestated {
	f := &events.AssignmentsRestated{
		Directory: id, Tag: a.Tag, Owned: a.Owned, EverAcquired: a.EverAcquired, Removed: a.Removed, Replacing: a.Replacing, Copies: a.Copies,
		Owner: a.Owner.record(), Others: map[string]events.OccupancyRecord{}, DiscardFailure: a.DiscardFailure.record(),
	}
	for node, o := range a.Others {
		f.Others[node] = o.record()
	}
	return f
}

// restate overwrites the results of a directory's answered acquire and release requests with a snapshot's record of
// them. Unanswered requests are left alone, because the snapshot has them as separate facts.
func (a *Assignments) restate(f *events.AssignmentsRestated) {
	a.Tag = f.Tag
	a.Owned = f.Owned
	a.EverAcquired = f.EverAcquired
	a.Removed = f.Removed
	a.Replacing = f.Replacing
	a.DiscardFailure = failureOf(f.DiscardFailure)
	clear(a.Copies)
	maps.Copy(a.Copies, f.Copies)
	a.Owner.restate(f.Owner)
	for node, o := range f.Others {
		a.occupancy(events.Assignment{Node: node, Copy: true}).restate(o)
	}
}

// record returns the seat's hosts and latest failure in the form that a snapshot stores.
func (o *Occupancy) record() events.OccupancyRecord {
	r := events.OccupancyRecord{Failure: o.Failure.record()}
	for _, h := range o.Hosts {
		r.Hosts = append(r.Hosts, events.HostRecord(h))
	}
	if o.Retrying != (events.Assignment{}) {
		r.Retrying = &o.Retrying
	}
	return r
}

// restate overwrites the seat's hosts and latest failure with a snapshot's record of them. Unanswered requests are left
// alone.
func (o *Occupancy) restate(r events.OccupancyRecord) {
	if o.Pending == nil {
		o.Pending = map[string]Request{}
	}
	o.Hosts = map[Occupant]Host{}
	o.Failure = failureOf(r.Failure)
	o.Retrying = events.Assignment{}
	for _, h := range r.Hosts {
		o.Hosts[occupantOf(h.Assignment)] = Host(h)
	}
	if r.Retrying != nil {
		o.Retrying = *r.Retrying
	}
}

func (f *Failure) record() *events.FailureRecord {
	if f == nil {
		return nil
	}
	return &events.FailureRecord{
		Request: events.RequestRecord(f.Request), Code: string(f.Code), Message: f.Message, At: f.At, Count: f.Count, Diagnosis: f.Diagnosis,
	}
}

func failureOf(r *events.FailureRecord) *Failure {
	if r == nil {
		return nil
	}
	return &Failure{Request: Request(r.Request), Code: fault.Code(r.Code), Message: r.Message, At: r.At, Count: r.Count, Diagnosis: r.Diagnosis}
}
