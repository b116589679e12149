package backup

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/feature/fill"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/store"
)

// yieldDelay is how long a backup does not yield to guests: its own snapshot looks like their work.
const yieldDelay = 500 * time.Millisecond

// Primary is what only the owner of a primary directory can do.
type Primary struct {
	Snapshots Snapshots
	Filler    *fill.Filler
	// CreateSnapshot is Snapshots.Create, and can freeze the hosts meanwhile.
	CreateSnapshot func(context.Context, api.SnapCreateRequest) ([]api.Snapshot, error)
	// Settled blocks until the store shows every change that was acknowledged before.
	Settled func(context.Context) error
	// Logged returns the journal's end, and Drain blocks until the store has applied that.
	Logged func() events.Position
	Drain  func(context.Context) error
	// Released is called when a schedule's backups may need fewer snapshots; see [Runner.Needs].
	Released func()
}

// Snapshots are the operations on snapshots that a backup needs.
type Snapshots interface {
	Create(context.Context, api.SnapRequest) ([]api.Snapshot, error)
	Remove(context.Context, api.SnapRequest) error
}

// Create starts a backup, and returns its job, whose ID is the backup's. Only one at a time goes to a repository.
func (r *Runner) Create(ctx context.Context, request api.BackupRequest) (api.Job, error) {
	if err := events.CheckName(request.Label); err != nil && request.Label != "" {
		return api.Job{}, fault.New(fault.Usage, "label: %w", err)
	}
	j, err := r.create(request, repo.Scheduled{})
	if err != nil {
		return api.Job{}, err
	}
	return j.awaitBegin(ctx), nil
}

// create starts the job of a backup. scheduled is zero for a manual one.
func (r *Runner) create(request api.BackupRequest, scheduled repo.Scheduled) (*task, error) {
	now := time.Now()
	directory := r.cfg.Directory.String()
	head := repo.Backup{
		ID: repo.NewID(directory, now), Directory: directory, Site: r.cfg.Site, Writer: r.cfg.Writer, Label: request.Label,
		Started: events.InstantOf(now), Scheduled: scheduled, Full: request.Full, Frozen: request.Freeze,
	}
	described := api.Job{ID: head.ID, Type: events.JobBackup, Bandwidth: request.Bandwidth, Backup: &api.Backup{
		ID: head.ID, Repo: request.Repo, State: string(repo.Unfinished), Directory: directory, Site: head.Site, Label: head.Label,
		Schedule: scheduled.Name,
	}}
	// The backup slows down while guests are busy. It ignores the load at first, because its own snapshot looks like
	// their work.
	busy := func() bool { return r.cfg.Load.Busy() && time.Since(now) > yieldDelay }
	return r.start(described, busy, func(ctx context.Context, o *opening, j *task) error {
		if request.Snapshot != "" || o.Primary == nil {
			return r.backUp(ctx, o, j, head, request.Snapshot)
		}
		return r.snapshotAndBackUp(ctx, o, j, head)
	})
}

// basePrefix begins the names of the snapshots that backups take. The repository's name, a dash and the backup's ID follow.
const basePrefix = "backup-"

// IsBase reports whether a snapshot is one that a backup has taken for itself. Such a snapshot is kept only so that the
// next backup can skip the data that have not changed since.
func IsBase(s store.SnapshotInfo) bool {
	// A repository's name may have dashes too, so cut at one dash after the other until the rest is an ID.
	rest, ok := strings.CutPrefix(s.Name, basePrefix)
	for ok && !repo.IsID(rest) {
		_, rest, ok = strings.Cut(rest, "-")
	}
	return ok && s.Group
}

func (r *Runner) noSnapshotError() error {
	return fault.New(fault.NotFound,
		"there is no snapshot of the whole directory to back up: take one at the primary, with `snap create %s@NAME`", r.cfg.Directory)
}

// snapshotAndBackUp takes a snapshot of the whole directory, and backs it up. After a success the snapshot stays, so
// that the next backup reads only what has changed since.
func (r *Runner) snapshotAndBackUp(ctx context.Context, o *opening, j *task, head repo.Backup) error {
	prefix := basePrefix + j.repository.name + "-"
	own := prefix + head.ID
	if err := o.Primary.takeSnapshot(o.ctx, own, head.Frozen); err != nil {
		return err
	}
	err := r.backUp(ctx, o, j, head, own)

	// After a success the snapshots of earlier backups are obsolete, and after a failure only the new one is.
	obsolete := map[string]bool{}
	for s := range groupSnapshots(o.Store) {
		if id, ok := strings.CutPrefix(s.Name, prefix); ok && repo.IsID(id) && s.Name != own {
			obsolete[s.Name] = true
		}
	}
	if err != nil {
		obsolete = map[string]bool{own: true}
	}
	for name := range obsolete {
		if err := o.Primary.Snapshots.Remove(o.ctx, api.SnapRequest{Snapshot: name}); err != nil && o.ctx.Err() == nil {
			r.cfg.Log.Warn("the snapshot of a backup was not removed", "snapshot", name, "error", err)
		}
	}
	return err
}

func (p *Primary) takeSnapshot(ctx context.Context, name string, freeze bool) (err error) {
	request := api.SnapRequest{Snapshot: name}
	if freeze {
		_, err = p.CreateSnapshot(ctx, api.SnapCreateRequest{SnapRequest: request, Freeze: true})
	} else {
		_, err = p.Snapshots.Create(ctx, request)
	}
	return err
}

// backUp stores a snapshot of the whole directory in the job's repository, and then cleans up after earlier failed
// backups. snapshot is a name or a UUID, or empty for the newest snapshot. head is the description of the new backup,
// which backUp completes. If head.Frozen is set, the snapshot must have been taken with frozen filesystems.
func (r *Runner) backUp(ctx context.Context, o *opening, j *task, head repo.Backup, snapshot string) error {
	if o.Primary != nil {
		if err := o.Primary.Settled(o.ctx); err != nil {
			return err
		}
	}
	source, ok := findSnapshot(o.Store, snapshot)
	switch {
	case !ok && snapshot != "":
		return fault.New(fault.NotFound, "there is no snapshot %.300q of the whole directory here", snapshot)
	case !ok:
		return r.noSnapshotError()
	case head.Frozen && !source.Frozen:
		return fault.New(fault.Usage,
			"snapshot %s was not frozen, and only a new one at the primary can be: take that with `snap create %s@NAME --freeze`",
			source.Name, r.cfg.Directory)
	}

	contents, err := collect(&head, o.Store, o.Repairs, r.cfg.Writer+"/"+r.cfg.Node, source)
	if err != nil {
		return err
	}
	head.Frozen = source.Frozen
	head.OmittedWhy = whyOmitted(head.Omitted, o.Store.Images())
	head.Ancestry = ancestryOf(o.Store, head.Position)
	head.Schedules = o.recordedSchedules()
	j.setBackup(j.repository.describe(head, repo.Unfinished))
	close(j.prepared)

	opened, err := r.openFor(ctx, o, j.repository, head.Scheduled)
	if err != nil {
		return j.repository.explain(err)
	}
	close(j.begun)
	meter, release := j.repository.withinSpace(ctx, r.cfg.Disks, j.Meter)
	defer release()
	head, err = opened.Create(ctx, head, contents, meter)
	if fault.CodeOf(err) == fault.NoSpace {
		if kept := j.repository.giveBack(ctx, opened, head); kept != nil {
			prune := hints.Command("backup", "prune", "--repo", j.repository.name)
			err = prose.Errorf("%w; what it has stored is not freed yet (%w): see `%s`", err, kept, prune)
		}
	}
	if err != nil {
		return j.repository.explain(err)
	}

	j.setBackup(j.repository.describe(head, repo.Complete))
	j.repository.present.add(time.Now(), head)
	r.mu.Lock()
	r.setLast(j.repository.name, head)
	series := o.series[head.Scheduled.Name] // nil for a manual backup
	r.mu.Unlock()

	// The backup is complete, so a failure to clean up is only logged.
	removed, err := opened.DiscardEarlier(ctx, head)
	if removed && series != nil {
		// The schedule's next clean-up must delete the chunks of the discarded backups.
		series.unpruned = true
	}
	if err != nil && !errors.Is(err, context.Canceled) {
		r.cfg.Log.Warn("unfinished backups were not removed", "error", err,
			"see", hints.Command("backup", "list", "--all", "--repo", j.repository.name))
	}
	if err := opened.Reconsider(ctx); err != nil && ctx.Err() == nil {
		r.cfg.Log.Warn("damaged backups were not checked again", "error", err,
			"see", hints.Command("backup", "verify", "--repo", j.repository.name))
	}
	return nil
}

// openFor opens the repository for a backup. The number of a scheduled one holds only where its series was listed.
func (r *Runner) openFor(ctx context.Context, o *opening, repository *Repository, scheduled repo.Scheduled) (*repo.Repository, error) {
	var listed *repo.Repository
	r.mu.Lock()
	if s := o.series[scheduled.Name]; s != nil {
		listed = s.listed.from
	}
	r.mu.Unlock()
	if listed == nil {
		return repository.open(ctx)
	}
	return repository.openSame(ctx, listed)
}

// ancestryOf returns what a backup at a position records of the copy's history.
func ancestryOf(st *store.Store, at events.Position) repo.Ancestry {
	var claims []repo.Claim
	for _, t := range st.Tags() {
		if t.Tag <= at.Tag() {
			claims = append(claims, repo.Claim{Tag: t.Tag, Chain: t.Mark.Chain, After: t.Predecessor.Position})
		}
	}
	newest := claims[max(0, len(claims)-repo.ClaimsMax):]
	return repo.Ancestry{History: st.Identity().History, Claims: newest, RestoredFrom: restoredFrom(targetsIn(st))}
}

// recordedSchedules returns the schedules that a backup records, so that a directory that is restored from it gets the
// same protection. The restored directory will be a primary, which has to take its own snapshots. So a schedule that
// only backs up existing snapshots is merged into the snapshot schedule of the same name. If there is no such schedule,
// it becomes a schedule that takes snapshots and keeps at least one.
func (o *opening) recordedSchedules() (all []repo.Schedule) {
	for _, s := range o.Store.Schedules().Schedules {
		all = append(all, repo.Schedule{Name: s.Name, Tree: s.Tree, Settings: s.Settings})
	}
	for _, p := range o.plans() {
		if i := slices.IndexFunc(all, func(s repo.Schedule) bool { return s.Name == p.Name }); i >= 0 {
			all[i].Settings.Backup = p.Settings.Backup
			continue
		}
		p.Settings.Last = max(p.Settings.Last, 1)
		all = append(all, repo.Schedule{Name: p.Name, Tree: p.Tree, Settings: p.Settings})
	}
	return all
}

// whyOmitted returns, by image name, why a backup omits each of the named images: the image is local, is quarantined,
// or else was absent from the snapshot. Being local takes precedence, because a local image is omitted even when it is
// healthy.
func whyOmitted(omitted []string, images []store.ImageInfo) map[string]string {
	why := map[string]string{}
	for _, name := range omitted {
		why[name] = api.OmittedAbsent
	}
	for _, info := range images {
		switch {
		case why[info.Name] == "": // the image is not omitted
		case info.Local():
			why[info.Name] = api.OmittedLocal
		case info.Quarantine != nil:
			why[info.Name] = api.OmittedQuarantined
		}
	}
	return why
}
