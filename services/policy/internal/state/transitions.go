package state

import (
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// transitionTimeout is how long the steps of adding or removing a directory are expected to take. A peer that follows the
// tree finds a new directory within 5 s, and then has to copy it.
const transitionTimeout = 30 * time.Second

// Transitions returns the directories that are in the normal course of being added or removed, for
// [api.Site].Transitions. A directory that has an error, is stalled or is being fenced is left out. Recently completed
// removals are included, because the caller may hold an older list that still has those directories.
func (s *State) Transitions(now events.Instant) map[events.DirectoryID]api.Transition {
	all := map[events.DirectoryID]api.Transition{}
	for id, d := range s.Directories {
		t := d.transition(now)
		if t == "" {
			continue
		}
		shown := s.Describe(id, now)
		if shown.Error == "" && shown.State != "stalled" && shown.State != "fencing" {
			all[id] = t
		}
	}
	for id, d := range s.Forgotten {
		if t := d.transition(now); t != "" {
			all[id] = t
		}
	}
	return all
}

// transition returns [api.BeingAdded] or [api.BeingRemoved] if the directory's addition or removal began within
// transitionTimeout, and otherwise "". A directory that has changed its role no longer counts as being added. A start
// that is dated in the future counts only within the same timeout, so that a wrong clock cannot make a directory look
// new for long.
func (d *Directory) transition(now events.Instant) api.Transition {
	t, began := api.BeingAdded, d.Tracked
	if d.Removing {
		t = api.BeingRemoved
		began = d.Removal.At
	} else if d.Intent.Role == events.Master {
		began = d.Created
	}
	if began == 0 || now.Sub(began).Abs() >= transitionTimeout {
		return ""
	}
	return t
}
