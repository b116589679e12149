package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/feature/backup/choice"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// staleInterval is how much older than the others a directory's backup may be without a warning.
const staleInterval = 48 * time.Hour

// choose serves [api.RepoChoose]. It selects the backup from which to restore each requested directory. It also returns
// the schedules that those backups have recorded, the directories that have no usable backup, and warnings.
func (r *Repository) choose(ctx context.Context, request api.BackupChooseRequest) (out api.BackupsChosen, _ error) {
	opened, err := r.open(ctx)
	if err != nil {
		return out, err
	}
	// If this fails, the damage that is already known still counts. A restore must not depend on newer findings.
	_ = opened.ReadFindings(ctx)
	all, err := opened.ListWithLost(ctx, "")
	if err != nil {
		return out, err
	}

	s := selection{BackupChooseRequest: request, damage: r.Damage()}
	chooser := choice.Query{Until: s.Until, From: s.From}.Chooser(s.skips)
	chooser.Covers = s.covers
	if s.all, err = opened.WithMoments(ctx, all, chooser); err != nil {
		return out, err
	}
	if err := s.decide(); err != nil {
		return out, prose.Errorf("%w; `%s` shows the backups", err, hints.Command("backup", "list", "--repo", r.name))
	}

	for _, b := range s.chosen {
		one := api.ChosenBackup{Backup: *r.describe(b, repo.Complete), History: b.History, AfterGap: b.AfterGap}
		one.Damage = s.damageOf(b)
		for _, image := range b.Images {
			one.ExcessBytes += image.Bytes - min(image.Bytes, image.Size)
		}
		out.Backups = append(out.Backups, one)
	}
	out.Schedules = schedulesOf(s.chosen)
	out.Warnings = s.warnings
	out.LeftOut = s.leftOut
	return out, nil
}

// selection chooses the backups of a scope. It does no I/O.
type selection struct {
	api.BackupChooseRequest
	all    []repo.Listed
	damage []repo.Finding

	chosen   []repo.Backup
	leftOut  []api.LeftOut
	warnings []string
}

func (s *selection) warnf(format string, args ...any) {
	s.warnings = append(s.warnings, fmt.Sprintf(format, args...))
}

// covers reports whether a directory is the scope itself, or is below it if the request is for a tree.
func (s *selection) covers(directory string) bool {
	scope := s.Scope.String()
	return directory == scope || (s.Tree && strings.HasPrefix(directory, strings.TrimSuffix(scope, "/")+"/"))
}

// damageOf returns why a backup, or a moment of a continuous backup, cannot be restored whole, or "" if no damage is
// known. A lost segment (one upload of changes) does not count as damage here, because the moments before that segment
// can still be restored.
func (s *selection) damageOf(b repo.Backup) string {
	id := cmp.Or(b.Continuous.Base, b.ID) // the damage of a moment is recorded for its base
	if f, _ := lists.Find(s.damage, func(f repo.Finding) bool { return f.ID == id }); f.Segment == "" {
		return f.Cause
	}
	return ""
}

func (s *selection) skips(l repo.Listed) bool {
	return s.SkipDamaged && (l.State == repo.Unreadable || s.damageOf(l.Backup) != "")
}

// decide puts the latest usable backup of each directory in the scope into s.chosen. It also records the directories
// that are left out, and the warnings for the user.
func (s *selection) decide() error {
	q := choice.Query{Until: s.Until, From: s.From}
	directories := choice.Directories(s.all)
	usable := slices.DeleteFunc(slices.Clone(s.all), s.skips)
	for _, directory := range directories {
		if !s.covers(directory) {
			continue
		}
		switch b, err := choice.Latest(usable, directory, q); {
		case err == nil:
			s.chosen = append(s.chosen, b)
		case errors.Is(err, choice.ErrCompeting):
			return err
		case fault.CodeOf(err) == fault.Corrupt:
			return fmt.Errorf("%w: --skip-damaged takes the one before", err)
		default:
			s.leaveOut(directory, q)
		}
	}

	scope := strings.TrimSuffix(s.Scope.String(), "/")
	for _, l := range choice.Unnamed(usable, q) {
		if s.Tree || repo.MayBeOf(l.ID, s.Scope.String()) {
			return fault.New(fault.Corrupt,
				"the directory of backup %s, perhaps in %s, has no readable backup: %s: --skip-damaged restores the others",
				l.ID, scope, l.WhyUnreadable())
		}
	}
	if len(s.chosen) == 0 {
		return fault.New(fault.NotFound, "%s has no usable backup%s", scope, q.Text())
	}

	if unnamed := choice.Unnamed(s.all, q); s.Tree && len(unnamed) > 0 {
		s.warnf("at least one directory is left out, that of backup %s: it has no readable backup, so its name and pool are unknown",
			unnamed[0].ID)
		for _, l := range unnamed {
			s.leftOut = append(s.leftOut, api.LeftOut{Damaged: l.ID, Reason: l.WhyUnreadable()})
		}
	}
	for _, l := range s.all {
		if l.IsLostBase() {
			s.warnf("backup %s and its moments cannot be restored: %s", l.ID, l.Gap)
		} else if l.State == repo.Unreadable {
			s.warnf("backup %s is unreadable: if a directory has no other, that is left out", l.ID)
		}
	}
	for _, b := range s.chosen {
		s.review(b)
	}
	return nil
}

// leaveOut records a directory without a usable backup, and whether damage is the reason.
func (s *selection) leaveOut(directory string, q choice.Query) {
	out := api.LeftOut{Directory: directory, Reason: "it has no usable backup" + q.Text()}
	for _, l := range s.all {
		// A backup that would be a candidate by itself can only have been skipped as damaged.
		if _, err := choice.Latest([]repo.Listed{l}, directory, q); fault.CodeOf(err) != fault.NotFound {
			out.Damaged = l.ID
		}
	}
	s.leftOut = append(s.leftOut, out)
	s.warnf("%s is left out: %s", directory, out.Reason)
}

// review adds warnings about a backup that was chosen for a restore, for everything that may surprise the user: for
// example, that a later backup exists, or that the chosen backup is old, incomplete or damaged.
func (s *selection) review(b repo.Backup) {
	warnOfLast := func(format string, match func(repo.Backup) bool) {
		for _, l := range slices.Backward(s.all) {
			inTime := s.Until == 0 || l.Time <= s.Until
			if l.State == repo.Complete && inTime && match(l.Backup) {
				s.warnf(format, b.Directory, fmt.Sprintf("%s (%s at %s)", l.ID, l.Directory, l.Site))
				return
			}
		}
	}
	// An unused later backup is damaged, is of a diverged history, or is of a site at which the pool has another name.
	warnOfLast("%s has a backup at a later position, which is not used: %s", func(other repo.Backup) bool {
		return other.Position > b.Position && b.SameDirectory(other)
	})
	warnOfLast("%s was also the name of another directory, whose last backup is %s", func(other repo.Backup) bool {
		return other.Directory == b.Directory && other.SiteUUID() == b.SiteUUID() && !b.SameDirectory(other)
	})
	if slices.ContainsFunc(s.chosen, func(other repo.Backup) bool { return other.Time.Sub(b.Time) > staleInterval }) {
		s.warnf("%s was last backed up on %s, days before others: it may have been removed since",
			b.Directory, b.Time.Time().Format(time.DateOnly))
	}
	if b.Gap != "" {
		s.warnf("%s can be restored whole only up to %s, position %s, because its continuous backup has a gap: %s",
			b.Directory, b.Time.Time().Format(time.RFC3339), b.Position, b.Gap)
	}
	if b.Disorder != "" {
		s.warnf("the clocks disagreed while %s was backed up, so %s is chosen by the order of positions: %s", b.Directory, b.ID, b.Disorder)
	}
	if draft, ok := lists.Find(b.Images, choice.IsDraft); ok {
		s.warnf("%s has an image that was still being filled, and so may lack data: %s", b.Directory, draft.Names[0])
	}
	if cause := s.damageOf(b); cause != "" {
		s.warnf("backup %s of %s was found damaged: %s", b.ID, b.Directory, cause)
	}
	if b.History == "" && b.Scheduled.Name != "" {
		s.warnf("%s had the schedule %s, whose settings release 0.3.0 has not recorded", b.Directory, b.Scheduled.Name)
	}
}

// schedulesOf returns the schedules that some backups have recorded, each once. Several backups may record the schedule
// of a tree: then the settings in the newest backup apply.
func schedulesOf(backups []repo.Backup) (all []api.Schedule) {
	newestFirst := slices.SortedFunc(slices.Values(backups), func(a, b repo.Backup) int { return cmp.Compare(b.Started, a.Started) })
	for _, b := range newestFirst {
		all = append(all, lists.Map(b.Schedules, func(s repo.Schedule) api.Schedule {
			if s.Tree != "" {
				return api.Schedule{Name: s.Name, Tree: s.Tree, ScheduleSettings: s.Settings}
			}
			return api.Schedule{Name: s.Name, Directory: b.Directory, ScheduleSettings: s.Settings}
		})...)
	}

	order := func(a, b api.Schedule) int {
		return cmp.Or(cmp.Compare(a.Directory, b.Directory), cmp.Compare(a.Tree, b.Tree), cmp.Compare(a.Name, b.Name))
	}
	slices.SortStableFunc(all, order)
	return slices.CompactFunc(all, func(a, b api.Schedule) bool { return order(a, b) == 0 })
}

// withAllMoments extends a listing of whole backups by the moments of continuous backups, and sorts the result by time.
// A moment is a restorable state that builds on a whole backup, its base. For each moment that follows a missing upload
// (a gap), withAllMoments adds an explanation to damage, under the moment's ID.
func withAllMoments(ctx context.Context, opened *repo.Repository, whole []repo.Listed, damage map[string]string) ([]repo.Listed, error) {
	all := slices.Clone(whole)
	for _, l := range whole {
		if l.State != repo.Complete || !l.IsBase() {
			continue
		}
		tree, err := opened.ListTree(ctx, l.Backup)
		if err != nil {
			return nil, err
		}
		later := tree.AfterGap()
		gap := tree.Gap()
		for _, m := range later {
			damage[m.ID] = "it is after a gap: " + gap.Error()
		}
		for _, m := range slices.Concat(tree.Moments(), later) {
			b := repo.Backup{ID: m.ID, Directory: l.Directory, Label: l.Label, Position: m.Position, Time: m.Time, Continuous: l.Continuous}
			all = append(all, repo.Listed{Backup: b, State: repo.Complete})
		}
	}
	return repo.ByTime(all), nil
}
