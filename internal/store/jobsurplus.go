package store

import (
	"slices"

	"tidemark/events"
)

// surplus names a layer into which an aborted job has copied data of its ancestors: the top layer of a commit, or else
// the lowest layer of a clone. It is local state, not part of the history.
type surplus struct {
	Image events.ImageID    `json:"image"`
	Top   events.SnapshotID `json:"top"`
}

// trackSurplus updates the surplus list after an entry has changed a job. Every copy tracks it, because any may have
// been the owner, or have copied the owner's layers. A new job needs the same blocks again, and so cancels the sweep.
// applying is held.
func (js *Jobs) trackSurplus(j Job) {
	if j.Intent.Type != events.JobFlatten && j.Intent.Type != events.JobCommit {
		return
	}
	s := surplus{j.Intent.Image, j.Intent.Top}
	if j.State() == events.JobIsAborting {
		js.noteSurplus(s)
	} else if j.Ending == "" {
		js.forgetSurplus(s)
	}
}

// addSurplus adds a layer to those that compaction must sweep. applying is held.
func (js *Jobs) noteSurplus(s surplus) {
	if !slices.Contains(js.surplus, s) {
		js.setSurplus(append(slices.Clone(js.surplus), s))
	}
}

func (js *Jobs) forgetSurplus(s surplus) {
	js.setSurplus(slices.DeleteFunc(slices.Clone(js.surplus), func(o surplus) bool { return o == s }))
}

func (js *Jobs) setSurplus(all []surplus) { js.surplus, js.stale, js.core.altered = all, true, true }
