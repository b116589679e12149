package backup

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"tidemark/internal/base/wait"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/proto/api"
)

const (
	// watchInterval is how often a process asks a repository what others have removed or found damaged. Buckets charge
	// for listings. While there is damage it asks each damageInterval, so that the condition ends soon after its cause.
	watchInterval  = 5 * time.Minute
	damageInterval = 10 * time.Second
	// idleInterval takes the place of watchInterval while the process has continuous backups there, and all are idle.
	idleInterval = 6 * time.Hour
)

// watch keeps current what the process knows of the repository, until ctx ends. Each service of a process calls it.
func (r *Repository) watch(ctx context.Context) {
	for wait.Sleep(ctx, damageInterval) {
		if r.present.takeRefresh(time.Now()) || len(r.unrestorable()) > 0 {
			r.refresh(ctx)
		} else if r.gone.Load() { // the schedules try again only after minutes
			_, _ = r.open(ctx)
		}
	}
}

// Report adds the repositories that have damaged backups to a host's report.
func (all *Repositories) Report(report *api.Report) {
	for _, r := range all.sorted() {
		if found := r.unrestorable(); len(found) > 0 {
			report.Repositories = append(report.Repositories, api.RepoHealth{Repo: r.name, Damaged: len(found), Newest: slices.Max(found)})
		}
	}
}

// unrestorable returns the IDs of the backups that are known to be damaged, or to have lost their heads.
func (r *Repository) unrestorable() []string {
	return slices.AppendSeq(r.table.LostBases(), maps.Keys(r.causes()))
}

// refresh reads which backups exist, and which are damaged. After an error, what was known stays: the next backup
// reports a repository that is out of reach.
func (r *Repository) refresh(ctx context.Context) {
	began := time.Now()
	opened, err := r.open(ctx)
	if err != nil {
		return
	}
	if ids, err := opened.CommittedIDs(ctx); err == nil {
		r.present.replace(began, ids)
		_ = opened.ReadFindings(ctx)
	}
	for _, id := range r.table.LostBases() {
		if lost, err := opened.IsStillLost(ctx, id); err == nil && !lost {
			r.table.NoteBase(id, false)
		}
	}
}

// damaged returns a test for the backups that are known by now to be damaged.
func (r *Repository) damaged() func(id string) bool {
	found := r.Damage()
	return func(id string) bool {
		return slices.ContainsFunc(found, func(f repo.Finding) bool { return f.ID == id })
	}
}

// lost returns a test for the backups that are known to be damaged or gone.
func (r *Repository) lost() func(id string) bool {
	damaged := r.damaged()
	return func(id string) bool { return damaged(id) || r.present.lacks(id) }
}

// presence is which backups a repository has. Listings overlap, so each counts as of the time at which it began.
type presence struct {
	mu     sync.Mutex
	asked  time.Time            // by [Repository.watch]
	listed time.Time            // of the last listing of all; zero before the first
	seen   map[string]time.Time // by ID

	shippers int
	shipped  time.Time // when one of them has last stored a segment
}

func (p *presence) countShippers(more int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.shippers += more
}

func (p *presence) noteShipped(at time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.shipped = at
}

// takeRefresh reports whether a refresh is due, to one caller only.
func (p *presence) takeRefresh(now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	due := now.Sub(p.asked) >= watchInterval
	if p.shippers > 0 { // time then counts only up to the last segment, so idle shippers cause few requests
		due = p.shipped.Sub(p.asked) >= watchInterval || now.Sub(p.asked) >= idleInterval
	}
	if due {
		p.asked = now
	}
	return due
}

// add records that some backups have existed at a time.
func (p *presence) add(at time.Time, some ...repo.Backup) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, b := range some {
		p.see(at, b.ID)
	}
}

// replace records that only these backups have existed at a time.
func (p *presence) replace(at time.Time, ids []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, id := range ids {
		p.see(at, id)
	}
	if at.After(p.listed) {
		p.listed = at
		maps.DeleteFunc(p.seen, func(_ string, seen time.Time) bool { return seen.Before(at) })
	}
}

// see notes that a backup has existed at a time, unless a later listing of all backups knows better. It needs the lock.
func (p *presence) see(at time.Time, id string) {
	if p.seen == nil {
		p.seen = map[string]time.Time{}
	}
	if !at.Before(p.listed) && at.After(p.seen[id]) {
		p.seen[id] = at
	}
}

// lacks reports whether a backup is known to be gone.
func (p *presence) lacks(id string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.listed.IsZero() && p.seen[id].IsZero()
}
