package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sync/singleflight"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/processors"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/job"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store/lineage"
)

// scheduledMax is how many schedules of a process back up to one repository at a time, and how many others list it. The
// directories of a tree are all due at once.
const scheduledMax = 4

// resumingMax is how many directories of a scope a process restores at a time. More would share the same bandwidth, so
// the first guest would start later, and a crash would waste more.
const resumingMax = 4

// Access is what it takes to open a repository.
type Access struct {
	Storage  repo.Storage
	Password string
	// OldPassword is set while the password is being changed.
	OldPassword string
}

// ReadAccess returns the current access to a repository, and the same pointer for as long as that does not change. It
// is called before each use, so new secrets need no restart.
type ReadAccess func() (*Access, error)

// Repository is a repository that a process has. It is opened by its first use.
type Repository struct {
	name       string
	readAccess ReadAccess
	opening    singleflight.Group // because scrypt takes much memory

	table *repo.DamageTable

	scheduled, listing *semaphore.Weighted // of [scheduledMax]
	pruning            *semaphore.Weighted // of one; it guards prunedFor
	verifying          *semaphore.Weighted // of one, for schedules
	resuming           *semaphore.Weighted // of [resumingMax]
	// pruneRequests counts the calls of pruneOnce, and prunedFor those that a prune has served.
	pruneRequests atomic.Uint64
	prunedFor     uint64
	present       presence
	// gone is set if the last opening has found no repository. Shippers only put, which an emptied bucket still takes.
	gone atomic.Bool
	// away is set if the last opening has failed for any reason.
	away atomic.Bool
	// existed is set once the process knows that there has been a repository at the url.
	existed atomic.Bool
	// arrivals counts the disks that have come to the path of a folder, after the first.
	arrivals atomic.Uint64
	// automounted is set while a look at the path would mount its disk, or keep that mounted.
	automounted atomic.Bool
	// readable is notified when it is no longer gone, and when a command has verified backups, as an operator does after
	// a repair.
	readable wait.Signal
	// replaced is notified when a disk has arrived, and when an opening has found another repository than the one before.
	replaced wait.Signal

	mu        sync.Mutex
	access    *Access
	opened    *repo.Repository
	restoring []string // the ID of the backup of each restore that runs
}

// pin keeps the schedules of this process from removing a backup, until unpin is called.
func (r *Repository) pin(id string) (unpin func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.restoring = append(r.restoring, id)
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		i := slices.Index(r.restoring, id)
		r.restoring = slices.Delete(r.restoring, i, i+1)
	}
}

func (r *Repository) pinned(id string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Contains(r.restoring, id)
}

// NewRepository returns a repository without contacting it.
func NewRepository(name string, readAccess ReadAccess) *Repository {
	return &Repository{
		name: name, readAccess: readAccess, table: repo.NewDamageTable(),
		scheduled: semaphore.NewWeighted(scheduledMax), listing: semaphore.NewWeighted(scheduledMax), pruning: semaphore.NewWeighted(1),
		verifying: semaphore.NewWeighted(1), resuming: semaphore.NewWeighted(resumingMax),
	}
}

// destination is a repository as it was opened.
type destination struct {
	*Repository
	repo *repo.Repository
}

// openError is the error of a repository that could not be opened.
type openError struct {
	error
	stillAway *atomic.Bool
}

func (e openError) Unwrap() error { return e.error }

// open returns the opened repository. It also records whether the attempt has failed (away), and whether the storage
// holds no repository at all (gone). When a repository that was gone is back, open wakes the work that waits to retry.
func (r *Repository) open(ctx context.Context) (*repo.Repository, error) {
	opened, err := r.openCurrent(ctx)
	if err != nil && ctx.Err() != nil { // an interrupted attempt says nothing about the repository
		return opened, err
	}
	r.away.Store(err != nil)
	wasGone := r.gone.Swap(fault.CodeOf(err) == fault.NotFound)
	if err != nil {
		return opened, openError{error: err, stillAway: &r.away}
	}
	// A success after any other failure wakes nothing. Otherwise, over an unreliable link, each retry that succeeds would
	// wake the other retries.
	if wasGone {
		r.noteArrival(opened)
		r.readable.Notify()
	}
	return opened, nil
}

func (r *Repository) noteArrival(opened *repo.Repository) {
	if opened.InFolder() {
		r.arrivals.Add(1)
	}
}

// openCurrent returns the opened repository. It reuses the result of the previous call if neither the node's settings
// for the repository nor the repository's key have changed. Otherwise it opens the repository again.
func (r *Repository) openCurrent(ctx context.Context) (*repo.Repository, error) {
	access, err := r.readAccess()
	if err != nil {
		return nil, err
	}
	r.mu.Lock()
	opened := r.opened
	same := r.access == access
	r.mu.Unlock()
	if same {
		if current, err := opened.Current(ctx); current || err != nil {
			return opened, err
		}
	}

	// Concurrent callers with the same settings (access) share one call of reopen, which runs with the first caller's
	// context. If that context is cancelled, the other callers try again.
	key := fmt.Sprintf("%p", access)
	reopen := func() (any, error) { return r.reopen(ctx, access) }
	for {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case result := <-r.opening.DoChan(key, reopen):
			if !errors.Is(result.Err, context.Canceled) {
				opened, _ = result.Val.(*repo.Repository)
				return opened, result.Err
			}
		}
	}
}

// openSame is open for work that depends on what was read through an earlier handle. It fails if the repository has
// been replaced since.
func (r *Repository) openSame(ctx context.Context, earlier *repo.Repository) (*repo.Repository, error) {
	opened, err := r.open(ctx)
	if err == nil && !opened.SameAs(earlier) {
		return nil, repo.Replaced()
	}
	return opened, err
}

// hasReplaced reports whether the last opening has found another repository than that of a handle, which may be nil.
func (r *Repository) hasReplaced(earlier *repo.Repository) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return earlier != nil && r.opened != nil && !r.opened.SameAs(earlier)
}

// isOpenAs reports whether the handle opened may still be used: it is the most recent handle, the node's settings for
// the repository are unchanged, and the repository was not found missing. It sends no request to the storage.
func (r *Repository) isOpenAs(opened *repo.Repository) bool {
	access, err := r.readAccess()
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil || opened == nil {
		return false
	}
	return r.opened == opened && r.access == access && !r.gone.Load()
}

// reopen opens the repository with the given storage and password, and caches the handle. If the password is refused,
// it tries the old password, because a change of the password may not have reached the repository yet.
func (r *Repository) reopen(ctx context.Context, access *Access) (*repo.Repository, error) {
	opened, err := repo.Open(ctx, access.Storage, access.Password)
	if fault.CodeOf(err) == fault.Denied && access.OldPassword != "" {
		opened, err = repo.Open(ctx, access.Storage, access.OldPassword)
	}
	if errors.Is(err, repo.ErrNoRepository) {
		return nil, r.explainAbsence(access, err)
	} else if err != nil {
		return nil, err
	}
	r.existed.Store(true)
	return opened, r.adopt(ctx, access, opened)
}

// explainAbsence says what to do about storage without a repository. If a folder has had one, its disk is most likely
// unplugged. A new repository would then lie in the bare mount point, and end the warning, so no command is offered.
func (r *Repository) explainAbsence(access *Access, err error) error {
	if _, isFolder := access.Storage.(repo.Removable); isFolder && r.existed.Load() {
		return fmt.Errorf("%w at its url, but there has been one: mount its disk, or mount a new disk and create a repository on that", err)
	}
	create := hints.Here("backup", "init", "--repo", r.name)
	return hints.Errorf("%w at its url: check that and the mount, or create one with `%s`", err, create)
}

// adopt makes a new handle the current one. If it is of another repository than the last, adopt replaces what the
// process knows of backups and damage, and wakes the schedules, so that they read what they need again.
func (r *Repository) adopt(ctx context.Context, access *Access, opened *repo.Repository) error {
	r.mu.Lock()
	replaces := r.opened != nil && !opened.SameAs(r.opened)
	r.mu.Unlock()
	began := time.Now()
	var ids []string
	var err error
	if replaces {
		if ids, err = opened.CommittedIDs(ctx); err != nil {
			return err
		}
	}
	if err := opened.UseDamageTable(ctx, r.table); err != nil {
		return err
	}

	r.mu.Lock()
	r.access = access
	r.opened = opened
	r.mu.Unlock()
	if replaces {
		r.noteArrival(opened)
		r.present.replace(began, ids)
		r.replaced.Notify()
	}
	return nil
}

// explain adds the repository's name to an error. It returns nil for nil.
func (r *Repository) explain(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("repository %s: %w", r.name, err)
}

// handlers returns the handlers of the requests about the repository. emit publishes an event of the site.
func (r *Repository) handlers(emit func(with string, what events.Lifecycle, detail string)) []rpc.Handler {
	verify := func(ctx context.Context, request api.BackupVerifyRequest, progress func(rpc.Progress)) (api.BackupsVerified, error) {
		result, err := r.verify(ctx, request, progress)
		if n := len(result.Damaged); n > 0 {
			first := result.Damaged[0]
			emit(r.name, events.BackupDamaged, fmt.Sprintf("%d of %d backups; %s: %s", n, result.Backups, first.ID, first.Cause))
		}
		return result, r.explain(err)
	}
	return []rpc.Handler{
		api.RepoVerify.At(r.name).HandleLong(verify),
		onLong(r, api.RepoInit, r.create), onLong(r, api.RepoPassword, r.changePassword),
		onLong(r, api.RepoList, r.List), onLong(r, api.RepoRemove, r.Remove), onLong(r, api.RepoChoose, r.choose),
	}
}

// onLong returns the handler of a request about a repository, which adds the repository's name to errors.
func onLong[Request, Reply any](
	r *Repository, request api.Request[Request, Reply], f func(context.Context, Request) (Reply, error),
) rpc.Handler {
	return request.At(r.name).Handle(func(ctx context.Context, body Request) (Reply, error) {
		reply, err := f(ctx, body)
		return reply, r.explain(err)
	})
}

func (r *Repository) create(ctx context.Context, request api.RepoInitRequest) (api.Repo, error) {
	access, err := r.readAccess()
	if err != nil {
		return api.Repo{}, err
	}
	wanted := repo.Settings{ChunkBytes: int(min(request.ChunkBytes, math.MaxInt32))}
	settings, err := repo.Init(ctx, access.Storage, access.Password, wanted)
	versioned := err == nil && r.keepsVersions(ctx)
	return api.Repo{Repo: r.name, ChunkBytes: uint64(settings.ChunkBytes), Versioned: versioned}, err
}

// keepsVersions reports whether the repository is known to be in a versioned bucket, where deleting an object frees no
// space.
func (r *Repository) keepsVersions(ctx context.Context) bool {
	access, err := r.readAccess()
	if err != nil {
		return false
	}
	bucket, ok := access.Storage.(repo.Bucket)
	return ok && bucket.KeepsVersions(ctx)
}

func (r *Repository) changePassword(ctx context.Context, _ api.Nothing) (api.Nothing, error) {
	access, err := r.readAccess()
	if err != nil {
		return api.Nothing{}, err
	}
	if access.OldPassword == "" {
		return api.Nothing{}, fault.New(fault.Usage,
			"first change its file at every node: the present password goes into old_password, and the new one into password")
	}
	return api.Nothing{}, repo.ChangePassword(ctx, access.Storage, access.OldPassword, access.Password)
}

// List returns backups in any state, oldest first.
func (r *Repository) List(ctx context.Context, request api.BackupListRequest) ([]api.Backup, error) {
	opened, err := r.open(ctx)
	if err != nil {
		return nil, err
	}
	// Findings are the repository's notes about damaged backups. If they cannot be read, the list shows the damage that
	// is already known. The error is ignored, because a restore must not depend on reading newer findings.
	_ = opened.ReadFindings(ctx)
	damage := r.causes()
	if request.ID != "" {
		b, err := get(ctx, opened, request.ID, request.Salvage)
		return []api.Backup{r.describeWithImages(repo.Listed{Backup: b, State: repo.Complete}, damage)}, err
	}

	listed, err := opened.ListWithLost(ctx, request.Directory)
	if err == nil && request.Measure {
		err = opened.Measure(ctx, listed)
	}
	if err == nil && request.Moments {
		listed, err = withAllMoments(ctx, opened, listed, damage)
	}
	all := []api.Backup{}
	for _, l := range listed {
		if request.Label == "" || l.Label == request.Label {
			all = append(all, r.describeWithImages(l, damage))
		}
	}
	return all, err
}

func get(ctx context.Context, from *repo.Repository, id string, salvage bool) (repo.Backup, error) {
	if salvage {
		return from.GetToSalvage(ctx, id)
	}
	return from.Get(ctx, id)
}

// listSeries returns the complete backups that one schedule has made of a directory, in the order of their making.
// series identifies the schedule. A backup is left out if its position is not part of the given history; see ofSeries.
func (d destination) listSeries(ctx context.Context, directory, series string, history lineage.History) ([]repo.Backup, error) {
	if err := d.listing.Acquire(ctx, 1); err != nil {
		return nil, d.explain(err)
	}
	defer d.listing.Release(1)
	all, err := d.repo.List(ctx, directory)
	if err == nil {
		err = d.repo.ReadFindings(ctx)
	}
	return ofSeries(all, series, history), d.explain(err)
}

// ofSeries selects the complete backups that one schedule has made, in the order of their making. series identifies the
// schedule. A backup is left out if its position is not part of the given history, so that the retention does not
// remove it. Such a backup is another primary's, or has the only copy of writes that a fail-over has lost.
func ofSeries(all []repo.Listed, series string, history lineage.History) (found []repo.Backup) {
	for _, l := range all {
		if l.State == repo.Complete && l.Scheduled.Series == series && !history.Lacks(l.Position) {
			found = append(found, l.Backup)
		}
	}
	slices.SortStableFunc(found, func(a, b repo.Backup) int { return cmp.Compare(a.Scheduled.Number, b.Scheduled.Number) })
	return found
}

// pruneOnce deletes the chunks that no backup needs. It returns after a prune that began after the call. A prune is
// expensive, because it reads the chunk lists of all directories, so callers that wait at the same time share one
// prune.
func (r *Repository) pruneOnce(ctx context.Context, opened *repo.Repository) error {
	request := r.pruneRequests.Add(1)
	if err := r.pruning.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.pruning.Release(1)
	if r.prunedFor >= request {
		return nil
	}
	requests := r.pruneRequests.Load()
	_, err := opened.Prune(ctx)
	if err == nil {
		r.prunedFor = requests
	}
	return err
}

// giveBack frees the space of a backup that has failed because the repository is full, and of the same writer's earlier
// unfinished backups. Discarding a backup itself needs a little room. So giveBack first prunes (deletes unused chunks),
// then discards the backups, and then prunes their chunks.
func (r *Repository) giveBack(ctx context.Context, opened *repo.Repository, failed repo.Backup) error {
	unpruned := r.pruneOnce(ctx, opened)
	removed, err := opened.DiscardEarlier(ctx, failed)
	if removed {
		unpruned = r.pruneOnce(ctx, opened)
	}
	return cmp.Or(err, unpruned)
}

func (r *Repository) describe(b repo.Backup, state repo.State) *api.Backup {
	return &api.Backup{
		ID: b.ID, Repo: r.name, State: string(state), Directory: b.Directory, Site: b.Site, Label: b.Label, Snapshot: b.Snapshot,
		Position: b.Position, Time: b.Time, Bytes: b.Bytes(), ReadBytes: b.ReadBytes, StoredBytes: b.StoredBytes, Omitted: b.Omitted,
		Schedule: b.Scheduled.Name, OmittedWhy: b.OmittedWhy, Frozen: b.Frozen, Base: b.Continuous.Base, Gap: b.Gap,
	}
}

// describeWithImages converts a listed backup to its API form, with its images and its known damage. damage has the
// causes by backup ID.
func (r *Repository) describeWithImages(l repo.Listed, damage map[string]string) api.Backup {
	b := r.describe(l.Backup, l.State)
	b.Damage = damage[l.ID]
	// Only the segments of a continuous backup show that this backup has existed. Its Gap says so, and is shown as damage.
	if l.IsLostBase() {
		b.Damage = l.Gap
		b.Gap = ""
	}
	for _, image := range l.Images {
		b.Images = append(b.Images, api.BackupImage{Names: image.Names, Size: image.Size, Bytes: image.Bytes})
	}
	return *b
}

// Remove removes the requested backups, and then deletes the chunks that no remaining backup needs. At the first
// failure it stops, and deletes no chunks.
func (r *Repository) Remove(ctx context.Context, request api.BackupRemoveRequest) (result api.BackupsRemoved, err error) {
	opened, err := r.open(ctx)
	if err != nil {
		return result, err
	}
	defer r.refresh(ctx)
	result.Removed = []string{}
	for _, id := range request.IDs {
		if slices.Contains(result.Removed, id) {
			continue
		}
		if err = opened.Remove(ctx, id); err != nil {
			break
		}
		result.Removed = append(result.Removed, id)
	}
	if err == nil {
		result.DeletedChunks, err = opened.Prune(ctx)
		result.Versioned = err == nil && r.keepsVersions(ctx)
	}
	if err != nil && len(result.Removed) > 0 {
		err = prose.Errorf("%w; removed so far: %.200s; `%s` frees the space",
			err, strings.Join(result.Removed, ", "), hints.Command("backup", "prune", "--repo", r.name))
	}
	return result, err
}

// verify serves [api.RepoVerify].
func (r *Repository) verify(
	ctx context.Context, request api.BackupVerifyRequest, progress func(rpc.Progress),
) (api.BackupsVerified, error) {
	opened, err := r.open(ctx)
	if err != nil {
		return api.BackupsVerified{}, err
	}
	ids := slices.Compact(slices.Sorted(slices.Values(request.IDs)))
	meter := job.NewMeter(yieldingWhile(nil), job.Fixed(request.Bandwidth))
	meter.OnProgress = progress
	v, err := opened.Verify(ctx, ids, meter)
	if err == nil {
		r.readable.Notify()
	}
	for _, id := range v.LostBases {
		r.table.NoteBase(id, true)
	}

	result := api.BackupsVerified{
		Backups: v.Backups, CheckedBytes: v.CheckedBytes, DamagedChunks: v.LostChunks, Damaged: []api.DamagedBackup{}, Archived: v.Archived,
	}
	if v.Unrecorded != nil {
		result.Unrecorded = v.Unrecorded.Error()
	}
	for _, id := range slices.Sorted(maps.Keys(v.Damaged)) {
		result.Damaged = append(result.Damaged, api.DamagedBackup{ID: id, Cause: v.Damaged[id]})
	}
	return result, err
}

// yieldingWhile returns the pacing rule for work on a repository. The rule limits the bandwidth while busy reports that
// guests use the node. If busy is nil, the work never slows down for guests.
func yieldingWhile(busy func() bool) job.Rule {
	// yieldBandwidth is how many bytes a backup reads per second and core while guests use the node. Hashing, compressing
	// and encrypting that takes about a tenth of a core.
	const yieldBandwidth = 32 << 20
	return job.Rule{Busy: busy, BusyBandwidth: yieldBandwidth * uint64(processors.Count()), Credit: job.TimerSlack}
}
