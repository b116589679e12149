package scheduler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/schedule"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/ops"
)

const (
	// timeLayout is the time in a snapshot's name: ISO 8601 without colons, which the URLs of qemu and others dislike.
	timeLayout = "20060102T150405Z"
	// removalsMax is how many snapshots are removed before the schedules get their turn to take one.
	removalsMax = 256
)

// errObsolete ends an operation whose reason has gone while it waited for the lock.
var errObsolete = errors.New("the step is no longer needed")

// log runs an operation of a schedule, and waits until it is applied.
func (s *Scheduler) log(ctx context.Context, op ops.Operation) error {
	if err := s.logSafe(ctx, op); err != nil {
		return err
	}
	return s.cfg.Ops.AwaitSettled(ctx)
}

// logSafe runs an operation like [Scheduler.log], but returns as soon as the operation is durable in the journal. The
// store may not show its effect yet.
func (s *Scheduler) logSafe(ctx context.Context, op ops.Operation) error {
	op.Isolation = ops.Ordered
	_, err := s.cfg.Ops.Run(ctx, op)
	return err
}

// setting returns the intent that gives the directory a schedule. If it replaces a schedule with the same times, it
// continues after the last time that the old one has done. Otherwise it begins now.
func (s *Scheduler) setting(one store.Schedule) events.ScheduleSet {
	since := events.InstantOf(s.cfg.Now())
	if was, found := s.table().Find(one.Name); found && was.Settings.SameTimes(one.Settings) {
		since = was.Done
	}
	return events.ScheduleSet{Name: one.Name, Settings: one.Settings, Since: since, Tree: one.Tree, Site: one.Site}
}

func (s *Scheduler) site() string { return s.cfg.Copy.Dir.Service.Node.Site.UUID }

// ofTree returns the schedule that a directory has from a tree of this site.
func (s *Scheduler) ofTree(t events.TreeScheduleSet) store.Schedule {
	tree := api.TreeName(events.DirectoryName{Pool: t.Pool, Path: t.Path})
	return store.Schedule{Name: t.Name, Settings: t.Settings, Tree: tree, Site: s.site()}
}

// followTree creates, updates or removes the directory's schedule of the given name, so that it agrees with the
// schedule that this site has set for a tree of directories containing it. A schedule that was set for the directory
// itself is never changed. A schedule from another site's tree stays unless a tree here has one of that name, so that
// it survives a fail-over.
//
// Only an operator's command may reduce what is kept, because a command warns and has a dry run. If the tree's schedule
// was set before the directory was promoted here, it is therefore widened to also keep what the directory's previous
// schedule kept.
func (s *Scheduler) followTree(ctx context.Context, name string) error {
	intend := func() (events.Event, error) {
		has, found := s.table().Find(name)
		tree, wanted := s.cfg.Trees()[name]
		want := s.ofTree(tree)
		differs := found && has.Settings != want.Settings
		ofOtherTreeHere := has.Site == want.Site && has.Tree != want.Tree
		if differs && !ofOtherTreeHere && tree.At < s.promoted() {
			want.Settings = schedule.Widen(want.Settings, has.Settings)
		}

		want.Done = has.Done                      // so that the comparison ignores it
		outdated := has.Tree != "" && has != want // never the directory's own schedule
		switch {
		case wanted && (!found || outdated):
			return s.setting(want), nil
		case !wanted && found && has.Site == s.site(): // its tree at this site no longer has it
			return events.ScheduleRemoved{Name: name}, nil
		}
		return nil, errObsolete
	}

	_, err := intend() // first without the lock, because there is usually nothing to do
	was, _ := s.table().Find(name)
	if err == nil {
		err = s.log(ctx, ops.Operation{Frees: true, Intend: intend})
	}
	if err == nil {
		s.reportEndedBackups(was)
	}
	return unlessObsolete("follow the schedule of its tree", err)
}

// promoted returns when the directory last became primary here by a promotion, on this site's clock. It is zero if it
// never did.
func (s *Scheduler) promoted() events.Instant {
	for _, claim := range slices.Backward(s.cfg.Copy.Store.Tags()) {
		if claim.Reason == events.TagPromoted || claim.Reason == events.TagForced {
			return claim.Mark.Time
		}
	}
	return 0
}

// reportEndedBackups warns if a schedule has just stopped making backups, because a schedule without backups from a
// tree of directories at this site has replaced it. was is the schedule before the change. There is no warning if that
// schedule came from a tree of this site too.
func (s *Scheduler) reportEndedBackups(was store.Schedule) {
	current, _ := s.table().Find(was.Name)
	repo := was.Settings.Backup.Repo
	if repo == "" || was.Site == s.site() || current.Settings.Backup.Repo != "" {
		return
	}
	dir := s.cfg.Copy.Dir
	dir.Log.Warn("a schedule makes no more backups, because that of this site's tree has no --backup",
		"schedule", was.Name, "tree", current.Tree)
	detail := fmt.Sprintf("schedule %s makes no more backups: that of this site's tree %s has replaced it, and has no --backup",
		was.Name, current.Tree)
	dir.EmitAbout(repo, events.BackupFailed, detail)
}

// unlessObsolete prefixes err with the name of a step. It returns nil for nil and for errObsolete.
func unlessObsolete(step string, err error) error {
	if err == nil || errors.Is(err, errObsolete) {
		return nil
	}
	return fmt.Errorf("%s: %w", step, err)
}

// takeDue takes the snapshot of the schedule one for its scheduled time due. It does nothing if the schedule has
// changed meanwhile. If the directory has no image to snapshot, it also does nothing, and the snapshot stays due.
func (s *Scheduler) takeDue(ctx context.Context, one store.Schedule, due time.Time) error {
	if !s.cfg.Snapshots.HasImages() {
		return nil
	}
	var ran events.ScheduleRan
	op := ops.Operation{Recalls: ops.EveryImage, Intend: func() (_ events.Event, err error) {
		if current, _ := s.table().Find(one.Name); current != one {
			return nil, errObsolete
		}
		ran, err = s.runIntent(one.Name, due, false)
		return ran, err
	}}
	if one.Settings.Freeze {
		return unlessObsolete("take a snapshot", s.logFrozen(ctx, one.Name, due, op, &ran))
	}
	return unlessObsolete("take a snapshot", s.log(ctx, op))
}

// runIntent returns the event with which the named schedule takes a snapshot of all images for the time at. manual is
// set if an operator has requested the run.
func (s *Scheduler) runIntent(name string, at time.Time, manual bool) (events.ScheduleRan, error) {
	snapshot := s.freeName(name + "-" + at.UTC().Format(timeLayout))
	created, _, err := s.cfg.Snapshots.CreationIntent("", snapshot)
	return events.ScheduleRan{
		Schedule: name, Due: events.InstantOf(at), Manual: manual, Name: created.Name, First: created.First, Images: created.Images,
	}, err
}

// freeName returns name if no snapshot is called name or name-N. Otherwise it returns name-N with a higher N than any
// of those has, so that the name of a snapshot that was just pruned does not return.
func (s *Scheduler) freeName(name string) string {
	var highest uint64
	for _, image := range s.images() {
		for _, info := range image.Snapshots() {
			if info.Name == name {
				highest = max(highest, 1)
			} else if rest, ok := strings.CutPrefix(info.Name, name+"-"); ok {
				n, _ := strconv.ParseUint(rest, 10, 32) // zero for what is no number
				highest = max(highest, n)
			}
		}
	}
	if highest == 0 {
		return name
	}
	return fmt.Sprint(name, "-", highest+1)
}

func (s *Scheduler) images() (all []*store.Image) {
	st := s.cfg.Copy.Store
	for _, info := range st.Images() {
		if image, ok := st.Image(info.ID); ok {
			all = append(all, image)
		}
	}
	return all
}

// ownSnapshot is a snapshot of one image that a schedule has taken.
type ownSnapshot struct {
	removal  events.SnapshotRemoved
	name     string // POOL/DIR/IMAGE@SNAPSHOT
	time     time.Time
	position events.Position
}

// expired returns the snapshots that the schedule one has taken and no longer keeps. For a dry run, next describes a
// snapshot that is counted as if it had been taken, and otherwise next is zero. The snapshots of each image are counted
// separately, so an image that gets no new snapshots, such as a quarantined one, keeps those that it has.
func (s *Scheduler) expired(one store.Schedule, zone *time.Location, next events.ScheduleRan) []ownSnapshot {
	return s.selectOwn(one, next, func(series []ownSnapshot) []ownSnapshot {
		return schedule.Expired(series, func(o ownSnapshot) time.Time { return o.time }, one.Settings.KeepCounts, zone)
	})
}

// selectOwn calls choose with the snapshots that a schedule has taken of each image, and returns all that it has chosen.
func (s *Scheduler) selectOwn(one store.Schedule, next events.ScheduleRan, choose func([]ownSnapshot) []ownSnapshot) (all []ownSnapshot) {
	times := map[events.SnapshotID]time.Time{}
	for _, taken := range s.table().Snapshots {
		for _, id := range taken.IDs {
			if taken.Schedule == one.Name {
				times[id] = taken.Due.Time()
			}
		}
	}

	for _, image := range s.images() {
		var series []ownSnapshot
		for _, info := range image.Snapshots() {
			if at, own := times[info.ID]; own {
				series = append(series, ownSnapshot{
					removal:  events.SnapshotRemoved{Image: image.ID(), Snapshot: info.ID},
					name:     s.cfg.Copy.Dir.Name.Join(image.Name()) + "@" + info.Name,
					time:     at,
					position: info.Position,
				})
			}
		}
		if slices.Contains(next.Images, image.ID()) {
			series = append(series, ownSnapshot{time: next.Due.Time()})
		}
		all = append(all, choose(series)...)
	}
	return all
}

// pruning lists expired snapshots by name; see [api.ScheduleResult].
type pruning struct{ removed, held []string }

// check returns why an intent would be refused now, or nil.
func (s *Scheduler) check(intent events.Event) error {
	_, err := s.cfg.Copy.Store.Check(intent)
	return cmp.Or(s.cfg.Checks.Allow(events.EffectOf(intent)), err)
}

// checkRemoval returns why an expired snapshot must stay for now, or nil if it may be removed. It asks separately
// whether a backup needs the snapshot, because the store's own check knows nothing of backups.
func (s *Scheduler) checkRemoval(o ownSnapshot) error {
	if err := s.cfg.Backups.Needs(o.position); err != nil {
		return err
	}
	return s.check(o.removal)
}

// preview lists, for a dry run, a schedule's expired snapshots: those that would be removed, and those that are held
// because they must stay for now. Unless next is zero, the snapshot that it describes is counted as already taken.
func (s *Scheduler) preview(one store.Schedule, zone *time.Location, next events.ScheduleRan) (p pruning) {
	for _, o := range s.expired(one, zone, next) {
		if s.checkRemoval(o) == nil {
			p.removed = append(p.removed, o.name)
		} else {
			p.held = append(p.held, o.name)
		}
	}
	return p
}

// prune removes up to removalsMax of a schedule's expired snapshots.
func (s *Scheduler) prune(ctx context.Context, one store.Schedule, zone *time.Location) (p pruning, err error) {
	expired := s.expired(one, zone, events.ScheduleRan{})
	if s.yielding(one) != nil {
		expired = s.oldest(one)
	}
	for _, o := range expired {
		intend := func() (events.Event, error) {
			table := s.table()
			current, _ := table.Find(one.Name)
			if current.Settings != one.Settings || !table.Has(o.removal.Snapshot) {
				return nil, errObsolete
			}
			return o.removal, nil
		}
		// Check without the lock first, so that a snapshot that must stay does not wait for it in every round.
		err = s.checkRemoval(o)
		if err == nil {
			_, err = s.cfg.Ops.Run(ctx, ops.Operation{Isolation: ops.Shared, Frees: true, Intend: intend})
		}

		switch code := fault.CodeOf(err); {
		case err == nil:
			p.removed = append(p.removed, o.name)
		case code == fault.Busy:
			p.held = append(p.held, o.name)
		case code != fault.NotFound && !errors.Is(err, errObsolete):
			return p, fmt.Errorf("remove %s: %w", o.name, err)
		}
		if len(p.removed) == removalsMax {
			break
		}
	}
	return p, nil
}
