package store

import (
	"slices"

	"tidemark/events"
)

// surplus names a layer with copies of what lies below it, made for work that was given up: the top layer of a
// commit, else the lowest layer of a clone. It is a note of one copy, and no part of the history.
type surplus struct {
	Image events.ImageID    `json:"image"`
	Top   events.SnapshotID `json:"top"`
}

// trackSurplus follows a job that an entry has changed. Every copy notes what a job has left, because any may have
// been the owner, or have copied the owner's layers. A new job wants the same blocks again. applying is held.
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

// noteSurplus adds a layer to those that compaction has to sweep. applying is held.
func (js *Jobs) noteSurplus(s surplus) {
	if !slices.Contains(js.surplus, s) {
		js.setSurplus(append(slices.Clone(js.surplus), s))
	}
}

func (js *Jobs) forgetSurplus(s surplus) {
	js.setSurplus(slices.DeleteFunc(slices.Clone(js.surplus), func(o surplus) bool { return o == s }))
}

func (js *Jobs) setSurplus(all []surplus) { js.surplus, js.stale, js.core.altered = all, true, true }
