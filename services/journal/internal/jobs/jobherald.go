package jobs

import (
	"strings"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/store"
)

// eventPublisher publishes one lifecycle event for each step of a job that this site has logged.
type eventPublisher struct {
	dir       *host.Directory
	site      uint16
	published map[events.Position]bool // nil before the first call
}

func newEventPublisher(dir *host.Directory, r *store.Store) *eventPublisher {
	return &eventPublisher{dir: dir, site: r.Applied().Position.Tag().Site()}
}

// publish publishes the steps that are new. An earlier opening may have died before it could, so the first call
// publishes the last job of each image again. The event log drops duplicates.
func (p *eventPublisher) publish(all []store.Job) {
	last := map[string]events.Position{}
	for _, job := range all {
		last[job.Name] = job.ID()
	}
	published := make(map[events.Position]bool, len(p.published))
	for _, job := range all {
		publish := func(what events.Lifecycle, step store.Turn, detail ...string) {
			fresh := !p.published[step.Position] && (p.published != nil || last[job.Name] == job.ID())
			if fresh && step != (store.Turn{}) && step.Position.Tag().Site() == p.site {
				p.dir.NoteOnce(job.Name, what, events.Mark{Position: step.Position, Time: step.Time}, step.Time, strings.TrimSuffix(strings.Join(detail, ": "), ": "))
			}
			published[step.Position] = true
		}
		publish(events.JobBegan, job.Created, string(job.Intent.Type))
		publish(events.JobReady, job.Ready, string(job.Intent.Type))
		publish(events.JobHitError, job.Stopped, string(job.Intent.Type), job.Error)
		publish(events.JobEnded, job.Concluded, string(job.Ending), string(job.Intent.Type), job.Error)
	}
	p.published = published
}

// PublishEvents publishes the lifecycle events of the jobs of a copy that has no running [Manager].
func PublishEvents(c *host.Copy) {
	all, _ := c.Replica.Jobs().All()
	newEventPublisher(c.Dir, c.Replica).publish(all)
}
