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

// watch periodically rereads which backups the repository has and which are damaged, until ctx ends. It does so more
// often while damage is known, so that the warning ends soon after a repair, and as soon as a disk is swapped.
// Each service of a process calls it.
func (r *Repository) watch(ctx context.Context) {
	var place repo.Place
	if !r.checkAutomounted() {
		place = r.locate(ctx)
	}
	for wait.Sleep(ctx, damageInterval) {
		if r.checkAutomounted() && !r.gone.Load() { // the disk must be left idle, or it is never unmounted
			continue
		}
		before := place
		place = r.locate(ctx)
		if r.present.takeRefresh(time.Now()) || len(r.unrestorable()) > 0 || place != before {
			r.refresh(ctx)
		} else if r.gone.Load() {
			// The storage had no repository at the last try. If it is back, open wakes the schedules, which would
			// otherwise retry only after minutes.
			_, _ = r.open(ctx)
		}
		// The opening has woken nothing if the new disk cannot be used, or cannot be told from the last one.
		if place != before && place != (repo.Place{}) {
			r.replaced.Notify()
		}
	}
}

// checkAutomounted updates r.automounted, and returns it. It does not touch the path.
func (r *Repository) checkAutomounted() bool {
	var automounted bool
	if access, err := r.readAccess(); err == nil {
		folder, ok := access.Storage.(repo.Removable)
		automounted = ok && folder.Automounted()
	}
	r.automounted.Store(automounted)
	return automounted
}

// locate returns which disk is at the repository's path, or zero if that is unknown. It sends no request to a bucket.
func (r *Repository) locate(ctx context.Context) repo.Place {
	access, err := r.readAccess()
	if err != nil {
		return repo.Place{}
	}
	_, place, _ := repo.Pin(ctx, access.Storage) // the next backup reports what is wrong
	return place
}

// Report adds the repositories that have damaged backups to a host's report.
func (all *Repositories) Report(report *api.Report) {
	for _, r := range all.sorted() {
		if found := r.unrestorable(); len(found) > 0 {
			report.Repositories = append(report.Repositories, api.RepoHealth{Repo: r.name, Damaged: len(found), Newest: slices.Max(found)})
		}
	}
}

// unrestorable returns the IDs of the backups that are known to be damaged, or to have lost their head, the object that
// describes a backup.
func (r *Repository) unrestorable() []string {
	return slices.AppendSeq(r.table.LostBases(), maps.Keys(r.causes()))
}

// refresh rereads which backups the repository has, and which of them are damaged. It ignores errors and then keeps
// what was known, because the next backup will report an unreachable repository.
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

// takeRefresh reports whether the repository's list of backups should be read again. If so, it records now as the time
// of that reading, so that only one of several callers gets true.
func (p *presence) takeRefresh(now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	due := now.Sub(p.asked) >= watchInterval
	// With continuous backups (shippers), the interval counts only up to their last upload. While they upload nothing,
	// the list is read only every idleInterval, which saves requests.
	if p.shippers > 0 {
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

// replace records the result of a complete listing that began at the given time: only the backups with these IDs
// existed then. Backups that were seen later are kept.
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

// see records that a backup existed at a time. It ignores a sighting that is older than the last complete listing,
// because the backup may have been removed in between. The caller holds p.mu.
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
