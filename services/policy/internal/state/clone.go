package state

import (
	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

// CloneSource returns the source of a point-in-time clone, or an error if the clone cannot be built now.
func (s *State) CloneSource(id events.DirectoryID, at api.Reached) (*events.Source, error) {
	v := newView(s, id, 0, "")
	if v == nil || v.d.Removing {
		return nil, fault.New(fault.NotFound, "the directory to be cloned is not there any more")
	}
	if !v.owner.hostAcquired() {
		return nil, fault.New(fault.NotReady, "nobody holds the directory %s now", v.d.Name)
	}
	source := &events.Source{
		Directory: id, Name: v.d.Name.String(), Position: at.Position, Time: at.Time, Node: v.owner.Node, Drill: v.owner.Role == events.Slave,
	}
	if s.cloneBuilder(source) == "" {
		return nil, fault.New(fault.NotReady, "%s", noBuilderReason(source))
	}
	return source, nil
}

// cloneBuilder returns the only node that can build a clone, or "" while it runs no journal service.
func (s *State) cloneBuilder(source *events.Source) string {
	if _, alive := s.Instances[Key{source.Node, events.ServiceJournal}]; alive {
		return source.Node
	}
	return ""
}

func noBuilderReason(source *events.Source) string {
	return "a clone shares the files of " + source.Name + " at node " + source.Node + ", where no journal service runs: start one there"
}

// isUnbuiltClone reports whether a directory is a clone that no node has acquired yet.
func (s *State) isUnbuiltClone(d *Directory) bool {
	a := s.Assignments[d.ID]
	return d.ClonedFrom != nil && (a == nil || !a.EverAcquired)
}

// IsDrill reports whether a directory is the clone of a replica.
func (d *Directory) IsDrill() bool { return d.ClonedFrom != nil && d.ClonedFrom.Drill }

// CheckNoPendingClones returns an error while a clone has yet to be built from the directory.
func (s *State) CheckNoPendingClones(source *Directory) error {
	for _, d := range s.Directories {
		if s.isUnbuiltClone(d) && !d.Removing && d.ClonedFrom.Directory == source.ID {
			return fault.New(fault.Busy, "the directory %s is being cloned to %s: wait for that, or give it up with `%s`",
				source.Name, d.Name, hints.Command("dir", "remove", d.Name.String()))
		}
	}
	return nil
}
