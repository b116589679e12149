package journal

import (
	"strings"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/store"
)

// jobHerald tells listeners of the entries about jobs that this site has logged, each once.
type jobHerald struct {
	dir  *host.Directory
	site uint16
	told map[events.Position]bool // nil before the first call
}

func newJobHerald(dir *host.Directory, r *store.Store) *jobHerald {
	return &jobHerald{dir: dir, site: r.Applied().Position.Tag().Site()}
}

// tell notes what it has not noted yet. An earlier life may have died before it could, so the first call notes the
// last job of each image again: what is there already is not stored twice.
func (h *jobHerald) tell(all []store.Job) {
	last := map[string]events.Position{}
	for _, job := range all {
		last[job.Name] = job.ID()
	}
	told := make(map[events.Position]bool, len(h.told))
	for _, job := range all {
		note := func(what events.Lifecycle, turn store.Turn, detail ...string) {
			fresh := !h.told[turn.Position] && (h.told != nil || last[job.Name] == job.ID())
			if fresh && turn != (store.Turn{}) && turn.Position.Tag().Site() == h.site {
				h.dir.NoteOnce(job.Name, what, events.Mark{Position: turn.Position, Time: turn.Time}, turn.Time, strings.TrimSuffix(strings.Join(detail, ": "), ": "))
			}
			told[turn.Position] = true
		}
		note(events.JobBegan, job.Created, string(job.Intent.Type))
		note(events.JobReady, job.Ready, string(job.Intent.Type))
		note(events.JobHitError, job.Stopped, string(job.Intent.Type), job.Error)
		note(events.JobEnded, job.Concluded, string(job.Ending), string(job.Intent.Type), job.Error)
	}
	h.told = told
}

// PublishEvents publishes the lifecycle events of the jobs of a copy that has no running [Manager].
func PublishEvents(c *host.Copy) {
	all, _ := c.Replica.Jobs().All()
	newJobHerald(c.Dir, c.Replica).tell(all)
}
