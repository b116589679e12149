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
	"tidemark/internal/feature/backup/choice"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

// staleInterval is how much older than the others a directory's backup may be without a warning.
const staleInterval = 48 * time.Hour

// choose serves [api.RepoChoose].
func (r *Repository) choose(ctx context.Context, request api.BackupChooseRequest) (out api.BackupsChosen, _ error) {
	opened, err := r.open(ctx)
	if err != nil {
		return out, err
	}
	_ = opened.ReadFindings(ctx) // as in List
	all, err := opened.ListWithLost(ctx, "")
	if err != nil {
		return out, err
	}
	s := selection{BackupChooseRequest: request, damage: r.causes()}
	chooser := choice.Query{Until: s.Until, From: s.From}.Chooser(s.skips)
	chooser.Covers = s.covers
	if s.all, err = opened.WithMoments(ctx, all, chooser); err != nil {
		return out, err
	}
	if err := s.decide(); err != nil {
		return out, fmt.Errorf("%w; `%s` shows the backups", err, hints.Command("backup", "list", "--repo", r.name))
	}
	for _, b := range s.chosen {
		out.Backups = append(out.Backups, api.ChosenBackup{Backup: *r.describe(b, repo.Complete), History: b.History})
	}
	out.Schedules, out.Warnings = schedulesOf(s.chosen), s.warnings
	return out, nil
}

// selection chooses the backups of a scope. It does no I/O.
type selection struct {
	api.BackupChooseRequest
	all    []repo.Listed
	damage map[string]string // by ID

	chosen   []repo.Backup
	warnings []string
}

func (s *selection) warnf(format string, args ...any) {
	s.warnings = append(s.warnings, fmt.Sprintf(format, args...))
}

func (s *selection) covers(directory string) bool {
	return directory == s.Scope.String() || s.Tree && strings.HasPrefix(directory, strings.TrimSuffix(s.Scope.String(), "/")+"/")
}

// damageOf returns why a backup or a moment cannot be restored whole. A lost segment only ends the moments of its base.
func (s *selection) damageOf(b repo.Backup) string {
	if cause := s.damage[cmp.Or(b.Continuous.Base, b.ID)]; repo.LostSegment(cause) == "" {
		return cause
	}
	return ""
}

func (s *selection) skips(l repo.Listed) bool {
	return s.SkipDamaged && (l.State == repo.Unreadable || s.damageOf(l.Backup) != "")
}

func (s *selection) decide() error {
	q, directories := choice.Query{Until: s.Until, From: s.From}, choice.Directories(s.all)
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
			s.warnf("%s is left out: it has no usable backup%s", directory, q.Text())
		}
	}
	scope := strings.TrimSuffix(s.Scope.String(), "/")
	for _, l := range choice.Unnamed(usable, q) {
		if s.Tree || repo.MayBeOf(l.ID, s.Scope.String()) {
			return fault.New(fault.Corrupt, "the directory of backup %s, perhaps in %s, has no readable backup: %s: --skip-damaged leaves it out", l.ID, scope, l.WhyUnreadable())
		}
	}
	if len(s.chosen) == 0 {
		return fault.New(fault.NotFound, "%s has no usable backup%s", scope, q.Text())
	}
	if unnamed := choice.Unnamed(s.all, q); s.Tree && len(unnamed) > 0 {
		s.warnf("at least one directory is left out, that of backup %s: it has no readable backup, so its name and pool are unknown", unnamed[0].ID)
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

// review warns of what a user may not expect of a chosen backup.
func (s *selection) review(b repo.Backup) {
	warnOfLast := func(format string, match func(repo.Backup) bool) {
		for _, l := range slices.Backward(s.all) {
			if l.State == repo.Complete && (s.Until == 0 || l.Time <= s.Until) && match(l.Backup) {
				s.warnf(format, b.Directory, fmt.Sprintf("%s (%s at %s)", l.ID, l.Directory, l.Site))
				return
			}
		}
	}
	// That one is damaged, of another branch, or of a site at which the pool has another name.
	warnOfLast("%s has a backup at a later position, which is not used: %s", func(other repo.Backup) bool {
		return other.Position > b.Position && choice.SameDirectory(other, b)
	})
	warnOfLast("%s was also the name of another directory, whose last backup is %s", func(other repo.Backup) bool {
		return other.Directory == b.Directory && other.SiteUUID() == b.SiteUUID() && !choice.SameDirectory(other, b)
	})
	if slices.ContainsFunc(s.chosen, func(other repo.Backup) bool { return other.Time.Sub(b.Time) > staleInterval }) {
		s.warnf("%s was last backed up on %s, days before others: it may have been removed since", b.Directory, b.Time.Time().Format(time.DateOnly))
	}
	if b.Gap != "" {
		s.warnf("%s is restored only up to %s, position %s, because its continuous backup has a gap: %s", b.Directory, b.Time.Time().Format(time.RFC3339), b.Position, b.Gap)
	}
	if cause := s.damageOf(b); cause != "" {
		s.warnf("backup %s of %s was found damaged: %s", b.ID, b.Directory, cause)
	}
	if b.History == "" && b.Scheduled.Name != "" {
		s.warnf("%s had the schedule %s, whose settings release 0.3.0 has not recorded", b.Directory, b.Scheduled.Name)
	}
}

// schedulesOf returns the schedules of some backups. The newest backup has the settings of a tree.
func schedulesOf(backups []repo.Backup) (all []api.Schedule) {
	for _, b := range slices.SortedFunc(slices.Values(backups), func(a, b repo.Backup) int { return cmp.Compare(b.Started, a.Started) }) {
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

// withAllMoments adds to some backups what a listing tells of their moments.
func withAllMoments(ctx context.Context, opened *repo.Repository, whole []repo.Listed) ([]repo.Listed, error) {
	all := slices.Clone(whole)
	for _, l := range whole {
		if l.State != repo.Complete || !l.IsBase() {
			continue
		}
		tree, err := opened.ListTree(ctx, l.Backup)
		if err != nil {
			return nil, err
		}
		for _, m := range tree.Moments() {
			b := repo.Backup{ID: m.ID, Directory: l.Directory, Label: l.Label, Position: m.Position, Time: m.Time, Continuous: l.Continuous}
			all = append(all, repo.Listed{Backup: b, State: repo.Complete})
		}
	}
	return repo.ByTime(all), nil
}
