package policy

import (
	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

// CloneSource returns the source of a point-in-time clone, or an error if the clone cannot be built now.
func (s *State) sourceOf(id events.DirectoryID, at api.Reached) (*events.Source, error) {
	v := newView(s, id, 0, "")
	if v == nil || v.d.Removing {
		return nil, fault.New(fault.NotFound, "the directory to be cloned is not there any more")
	}
	if !v.owner.holderAcquired() {
		return nil, fault.New(fault.NotReady, "nobody holds the directory %s now", v.d.Name)
	}
	source := &events.Source{
		Directory: id, Name: v.d.Name.String(), Position: at.Position, Time: at.Time, Node: v.owner.Node, Drill: v.owner.Role == events.Slave,
	}
	if s.builder(source) == "" {
		return nil, fault.New(fault.NotReady, "%s", noBuilder(source))
	}
	return source, nil
}

// cloneBuilder returns the only node that can build a clone, or "" while it runs no journal service.
func (s *State) builder(source *events.Source) string {
	if _, lives := s.Instances[Key{source.Node, events.ServiceJournal}]; lives {
		return source.Node
	}
	return ""
}

func noBuilder(source *events.Source) string {
	return "a clone shares the files of " + source.Name + " at node " + source.Node + ", where no journal service runs: start one there"
}

// isUnbuiltClone reports whether a directory is a clone that no node has acquired yet.
func (s *State) unbuilt(d *Directory) bool {
	a := s.Assignments[d.ID]
	return d.ClonedFrom != nil && (a == nil || !a.Held)
}

// isDrill reports whether a directory is the clone of a replica.
func (d *Directory) isDrill() bool { return d.ClonedFrom != nil && d.ClonedFrom.Drill }

// CheckNoPendingClones returns an error while a clone has yet to be built from the directory.
func (s *State) dispensable(source *Directory) error {
	for _, d := range s.Directories {
		if s.unbuilt(d) && !d.Removing && d.ClonedFrom.Directory == source.ID {
			return fault.New(fault.Busy, "the directory %s is being cloned to %s: wait for that, or give it up with `%s`",
				source.Name, d.Name, hints.Command("dir", "remove", d.Name.String()))
		}
	}
	return nil
}
