package retain

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/history"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/services/replayer/internal/config"
)

const (
	// A retention has pointsMin points, or more if they would be further apart than pointIntervalMax.
	pointsMin        = 24
	pointIntervalMin = time.Second
	pointIntervalMax = time.Hour
	// ticksPerInterval is how often time is recorded between two points. A crash forgets the time since the last tick,
	// which only keeps points longer.
	ticksPerInterval = 60
	tickIntervalMin  = 250 * time.Millisecond
	// compactionPauseFactor is the ratio of the pause after a step of compaction to the step's duration.
	compactionPauseFactor = 3
	// settleTimeout is how long a listing waits for the vault to reach the replica, and settleInterval how often it looks.
	settleTimeout  = 3 * time.Second
	settleInterval = 20 * time.Millisecond
)

// intervals returns two intervals for a replica that retains its past for the duration keep. point is the time between
// two retained points. tick is how often the points' age is recorded. A keep of zero means that the retention is
// unknown, and gives the longest intervals.
func intervals(keep time.Duration) (point, tick time.Duration) {
	point = keep / pointsMin
	if point == 0 {
		point = pointIntervalMax
	}
	point = min(max(point, pointIntervalMin), pointIntervalMax)
	return point, max(point/ticksPerInterval, tickIntervalMin)
}

// Manager has the vaults of a node.
type Manager struct {
	service  *host.Service
	settings *config.Directories
	added    wait.Signal // notified when there is a new vault

	mu   sync.Mutex
	dirs map[events.DirectoryID]*directory
}

// directory is the state of one directory's retention. Guarded by Manager.mu.
type directory struct {
	vaults    []*vault // by number; replaced, never modified
	ticked    time.Time
	keep      time.Duration // the setting at that tick
	failed    error         // of that tick
	compacted bool          // compaction has found nothing more to do since then

	replica *host.Copy          // while it is followed
	dating  func() store.Dating // of that replica
	awaited chan struct{}       // wakes its feeder when a listing waits for the vault
	// needed is the position after which the newest vault needs the journal. It is zero until that is known.
	needed  events.Position
	active  bool  // the newest vault follows the replica
	starved error // why that vault waits for space
	stalled error // why else it is not fed
}

// explain adds the vault's number to its error, and returns nil for a nil error. For a vault other than the newest, it
// also tells the operator how to give the vault up.
func (d *directory) explain(v *vault, err error) error {
	switch {
	case err == nil:
		return nil
	case len(d.vaults) > 0 && v != d.vaults[len(d.vaults)-1]:
		return fmt.Errorf("the older vault %d fails, and does not expire meanwhile; to give up its points, delete %s: %w",
			v.number, v.folder, err)
	}
	return fmt.Errorf("vault %d: %w", v.number, err)
}

// confirm tells the newest vault up to when it is complete, if it has the replica's state. While nothing is written, no
// entry tells it.
func (d *directory) confirm() {
	if d.replica == nil || len(d.vaults) == 0 {
		return
	}
	applied, dating := d.replica.Store.Applied(), d.dating()
	_ = d.vaults[len(d.vaults)-1].use(func(st *store.Store) error { // the caller's own use reports a failure
		if st.Applied().Same(applied) {
			st.Vault().Confirm(dating)
		}
		return nil
	})
}

// New returns a manager that knows no vault yet.
func New(service *host.Service, settings *config.Directories) *Manager {
	return &Manager{service: service, settings: settings, dirs: map[events.DirectoryID]*directory{}}
}

// update calls f with a directory's state, which it creates if necessary.
func (m *Manager) update(id events.DirectoryID, f func(*directory)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.dirs[id] == nil {
		m.dirs[id] = &directory{ticked: time.Now(), awaited: make(chan struct{}, 1)}
	}
	f(m.dirs[id])
}

// state returns a copy of a directory's state.
func (m *Manager) state(id events.DirectoryID) directory {
	m.mu.Lock()
	defer m.mu.Unlock()
	return *cmp.Or(m.dirs[id], &directory{})
}

func (m *Manager) directories() []events.DirectoryID {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Collect(maps.Keys(m.dirs))
}

func (m *Manager) newVault(id events.DirectoryID, number uint32) *vault {
	return &vault{service: m.service, number: number, folder: store.VaultDir(m.service.Node.ReplicaDir(id), number)}
}

// add registers a vault of a directory, and wakes [Manager.Run], which maintains the vault from then on.
func (m *Manager) add(id events.DirectoryID, v *vault) {
	m.update(id, func(d *directory) {
		vaults := append(slices.Clone(d.vaults), v)
		slices.SortFunc(vaults, func(a, b *vault) int { return cmp.Compare(a.number, b.number) })
		d.vaults = vaults
	})
	m.added.Notify()
}

// remove deletes a vault.
func (m *Manager) remove(ctx context.Context, id events.DirectoryID, v *vault) error {
	if err := v.destroy(ctx); err != nil {
		return err
	}
	m.update(id, func(d *directory) {
		d.vaults = slices.DeleteFunc(slices.Clone(d.vaults), func(other *vault) bool { return other == v })
	})
	m.service.Log.Info("a vault of retained points was deleted", "folder", v.folder)
	return nil
}

// Load finds the node's vaults. It must precede all other calls.
func (m *Manager) Load() error {
	names, err := m.service.FS.ReadDir(m.service.Node.ReplicaDir(""))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("look for retained points: %w", err)
	}
	for _, name := range names {
		if id, number := store.ParseVaultDir(name); number != 0 {
			m.add(events.DirectoryID(id), m.newVault(events.DirectoryID(id), number))
		}
	}
	return nil
}

// Close closes all vaults. The caller must have stopped following all replicas.
func (m *Manager) Close(ctx context.Context) {
	for _, id := range m.directories() {
		for _, v := range m.state(id).vaults {
			if err := v.close(ctx); err != nil {
				m.service.Log.Error("a vault was not closed cleanly", "folder", v.folder, "error", err)
			}
		}
	}
}

// Run maintains the retained points in all of the node's vaults until ctx ends: it sets new points, ages them, drops
// expired points and frees their space. The directories' settings must be loaded before Run is called.
func (m *Manager) Run(ctx context.Context) {
	for ctx.Err() == nil {
		changed := m.settings.Changed()
		added := m.added.Watch()
		var next <-chan time.Time
		var delays []time.Duration
		for _, id := range m.directories() {
			if len(m.state(id).vaults) > 0 {
				untilTick := m.tick(ctx, id)
				untilCompaction := m.compact(ctx, id)
				delays = append(delays, min(untilTick, untilCompaction))
			}
		}
		if len(delays) > 0 {
			next = time.After(slices.Min(delays))
		}
		select {
		case <-next:
		case <-changed:
		case <-added:
		case <-ctx.Done():
		}
	}
}

// tick ages the vaults of a directory by the time since the last tick. That sets and expires their retained points, and
// deletes the vaults that have expired. It does nothing unless a tick is due or the retention setting has changed. It
// returns the time until the next tick.
func (m *Manager) tick(ctx context.Context, id events.DirectoryID) time.Duration {
	d := m.state(id)
	keep := m.settings.Settings(id).Retain
	now := time.Now()
	point, interval := intervals(max(keep, 0))
	elapsed := now.Sub(d.ticked)
	if elapsed < interval && keep == d.keep {
		return interval - elapsed
	}

	hosted := m.settings.OwnerSettings(id).Retain > 0 && m.settings.Owner(id) == m.service.Node.Name
	// Points age only by running time. A much longer gap than one interval means a pause, so elapsed is capped.
	t := store.Tick{Elapsed: min(elapsed, 2*interval), Keep: keep, Interval: point, Current: hosted}
	// If the primary has removed the directory, the points stop ageing. None then expires before an operator has decided
	// what becomes of the replica.
	if m.settings.OwnerSettings(id).HasEnded() {
		t.Elapsed = 0
	}

	d.confirm()
	var failed error
	for _, v := range slices.Backward(d.vaults) {
		expired := keep < 0 // a negative retention deletes all vaults
		var err error
		if !expired {
			err = v.use(func(st *store.Store) (err error) {
				expired, err = st.Vault().Advance(t)
				return err
			})
		}
		// A current vault never expires as a whole. Only the newest readable vault, which this loop meets first, can be
		// current.
		if err == nil {
			t.Current = false
		}
		if expired || errors.Is(err, errNoPoints) {
			err = m.remove(ctx, id, v)
		}
		failed = cmp.Or(failed, d.explain(v, err))
	}
	if failed != nil && d.failed == nil {
		m.service.Log.Error("retained points cannot be maintained", "id", id, "error", failed)
	}
	m.update(id, func(d *directory) {
		d.ticked = now
		d.keep = keep
		d.failed = failed
		d.compacted = false
	})
	return interval
}

// compact takes one step of compaction, which frees the space of expired points, in each vault of a directory. It
// returns the time until the next step. Once nothing is left to compact, it does nothing until the vaults have been
// aged again.
func (m *Manager) compact(ctx context.Context, id events.DirectoryID) time.Duration {
	d := m.state(id)
	began := time.Now()
	again := false
	if d.compacted {
		return pointIntervalMax
	}
	for _, v := range d.vaults {
		err := v.use(func(st *store.Store) error {
			more, err := st.Compactor().Compact(context.WithoutCancel(ctx))
			again = again || more
			return err
		})
		if err != nil {
			m.update(id, func(d *directory) { d.failed = cmp.Or(d.failed, d.explain(v, err)) })
		}
	}
	m.update(id, func(d *directory) { d.compacted = !again })
	return compactionPauseFactor * time.Since(began)
}

// Needed returns the position after which a directory's vault still needs this site's journal, which must not be
// trimmed further. If the directory retains no past, the result is [applier.Everything], which allows any trim.
func (m *Manager) Needed(id events.DirectoryID) events.Position {
	if m.settings.Settings(id).Retain <= 0 {
		return applier.Everything
	}
	return m.state(id).needed
}

// Admit returns an error while a replica must not store further entries, because its vault has no space for them.
func (m *Manager) Admit(id events.DirectoryID) error {
	d := m.state(id)
	hasVault := len(d.vaults) > 0 || d.starved != nil
	if d.replica == nil || !hasVault {
		return nil
	}
	return cmp.Or(d.starved, m.service.Space.FitsBackground(0))
}

// Status describes the retention of a replica that this node hosts. It returns nil if the replica's settings ask for no
// retention.
func (m *Manager) Status(id events.DirectoryID) *api.Retention {
	if m.settings.Settings(id).Retain <= 0 {
		return nil
	}
	d := m.state(id)
	status := &api.Retention{Active: d.active}
	if full := m.Admit(id); full != nil {
		status.Full = full.Error()
	}
	if err := cmp.Or(d.stalled, d.failed); err != nil {
		status.Error = prose.Of(err)
	}
	return status
}

// Handlers returns the handlers of the requests about vaults. None of them changes a vault.
func (m *Manager) Handlers() []rpc.Handler {
	return []rpc.Handler{
		api.VaultList.At(m.service.Node.Name).Handle(m.list),
		api.VaultClone.At(m.service.Node.Name).HandleLong(m.clone),
	}
}

// list serves [api.VaultList]. Before the first page, it lets the newest vault catch up with the replica.
func (m *Manager) list(ctx context.Context, r api.VaultRequest) (out api.Vaults, _ error) {
	if r.Vault == 0 {
		m.settle(ctx, r.Directory)
		d := m.state(r.Directory)
		d.confirm()
	}
	var all []api.RetainedPoint
	for _, v := range m.state(r.Directory).vaults {
		points, err := v.list()
		all = append(all, points...)
		if err != nil {
			out.Errors = append(out.Errors, err.Error())
		}
	}
	out.Points, out.More = page(all, r)
	return out, nil
}

// pageBytes is about the most that one reply lists, and pointBytes what a point takes there without its names.
const (
	pageBytes  = 256 << 10
	pointBytes = 256
)

// page selects one reply's worth of retained points from all, which is sorted by vault and position. It starts after
// the vault and position that r names, and reports whether more points follow.
func page(all []api.RetainedPoint, r api.VaultRequest) (points []api.RetainedPoint, more bool) {
	bytes := 0
	for _, p := range all {
		listedBefore := p.Number < r.Vault || (p.Number == r.Vault && p.Position <= r.After)
		if listedBefore {
			continue
		}
		if bytes >= pageBytes {
			return points, true
		}
		points = append(points, p)
		bytes += pointBytes + len(strings.Join(p.LastWith, ""))
	}
	return points, false
}

// settle waits briefly until the directory's newest vault has committed everything that the replica has applied by now.
// It gives up if the vault is waiting for disk space.
func (m *Manager) settle(ctx context.Context, id events.DirectoryID) {
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	d := m.state(id)
	if d.replica == nil {
		return
	}
	shown := d.replica.Store.Applied().Position
	for d.needed < shown && d.starved == nil && wait.Sleep(ctx, settleInterval) {
		wait.Wake(d.awaited)
		d = m.state(id)
	}
}

// clone serves [api.VaultClone].
func (m *Manager) clone(ctx context.Context, r api.VaultCloneRequest, _ func(rpc.Progress)) (api.Nothing, error) {
	vaults := m.state(r.Directory).vaults
	i := slices.IndexFunc(vaults, func(v *vault) bool { return v.number == r.Vault })
	build := func(folder string, id store.Identity) error {
		if i < 0 {
			return fault.New(fault.NotFound, "node %s no longer retains it", m.service.Node.Name)
		}
		// The callback does not return cloneErr to vault.use, because a failed clone is no reason to reopen the vault.
		var cloneErr error
		err := vaults[i].use(func(st *store.Store) error {
			cloneErr = st.Vault().Clone(ctx, r.Position, folder, id)
			return nil
		})
		return cmp.Or(err, cloneErr)
	}
	// The clone's disk space is checked as for work that is already admitted. A clone only links files, and is needed
	// most when an attack has filled the disk.
	return api.Nothing{}, history.BuildClone(m.service, "the retained point", r.PastCloneRequest, diskspace.Admitted, build)
}
