package admin

import (
	"maps"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/schedule"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

// carryFacts is everything that is known about two sites before directories move from the other site ("there") to this
// site ("here"). A [Carry] is computed from it. A rule is a schedule that a site applies to a whole tree of
// directories.
type carryFacts struct {
	scope       Scope
	site        string // the name of the other site
	here, there siteProtection
	repos       map[string]repoCheck // of this site
}

// siteProtection describes the schedules, backups and settings that protect the directories of a scope at one site.
type siteProtection struct {
	known       bool           // whether the site has listed its rules
	rules       []api.Schedule // of the trees in and around the scope
	schedules   []api.Schedule // in the journals of the directories
	backups     []api.LastBackup
	directories []api.Directory
}

// repoCheck is what is wrong with a repository of this site. It is zero if nothing is.
type repoCheck struct {
	absent bool   // no node has its name
	lacks  string // the ID of a backup that the other site has in a repository of that name
	err    error
}

func treeOf(s api.Schedule) Scope {
	tree, _ := ParseScope(s.Tree) // policy has checked it
	return tree
}

func ruleName(s api.Schedule) string { return "schedule " + s.Name + " of " + s.Tree }

func createCommand(s api.Schedule, more ...string) prose.Text {
	words := slices.Concat([]string{"schedule", "create", s.Tree, s.Name}, schedule.Flags(s.ScheduleSettings), more)
	return hints.Command(words...)
}

func findRule(all []api.Schedule, like api.Schedule) (api.Schedule, bool) {
	return lists.Find(all, func(s api.Schedule) bool { return s.Tree == like.Tree && s.Name == like.Name })
}

// Lines describes each of the schedules, like "schedule daily of vms/... (every 1d, keeps 7 daily)".
func (p Carry) Lines() []string {
	return lists.Map(p.Schedules, func(s api.Schedule) string { return ruleName(s) + " (" + settingsText(s) + ")" })
}

func settingsText(s api.Schedule) string {
	text := schedule.WhenText(s.ScheduleSettings) + ", keeps " + schedule.KeepText(s.KeepCounts)
	if s.Backup.Repo != "" {
		text += ", backs up to " + schedule.BackupText(s.Backup)
	}
	return text
}

// leave adds a task that the operator has to do by hand to p.Left. command is the command for that task, and may be
// empty.
func (p *Carry) leave(command prose.Text, format string, args ...any) {
	p.Left = append(p.Left, Chore{Text: prose.Sprintf(format, args...), Command: command})
}

// arriving returns the schedules that the moving directories have in their journals, and so bring to this site. If the
// other site has not answered, the schedules are taken from this site's replicas of those directories.
func (f carryFacts) arriving() []api.Schedule {
	if f.there.known {
		return f.there.schedules
	}
	return f.here.schedules
}

// theirRules returns the schedules that the other site applied to whole trees of directories, with the innermost trees
// first. Each directory's journal repeats the schedules that it got from a tree. The schedules of a site that is down
// are therefore known too, unless their tree has no directory.
func (f carryFacts) theirRules() []api.Schedule {
	rules := slices.Clone(f.there.rules)
	for _, s := range f.arriving() {
		if _, found := findRule(rules, s); s.Tree != "" && !found {
			rules = append(rules, api.Schedule{Name: s.Name, Tree: s.Tree, ScheduleSettings: s.ScheduleSettings})
		}
	}
	slices.SortStableFunc(rules, func(a, b api.Schedule) int { return len(b.Tree) - len(a.Tree) })
	return rules
}

// neededRepos returns the backup repositories that this site needs once the directories have moved here, by name. The
// value for each is the other site's newest backup in that repository, or zero if no such backup is known.
func (f carryFacts) neededRepos() map[string]api.LastBackup {
	needed := map[string]api.LastBackup{}
	for _, s := range slices.Concat(f.there.rules, f.arriving()) {
		if own, _ := findRule(f.here.rules, s); own.Backup.Repo != "" { // this site's rule of that name stays in force
			s = own
		}
		if s.Backup.Repo != "" {
			needed[s.Backup.Repo] = api.LastBackup{}
		}
	}
	for _, b := range f.there.backups {
		if b.Time > needed[b.Repo].Time {
			needed[b.Repo] = b
		}
	}
	return needed
}

// decide plans how directories that move here from another site stay protected. It returns the other site's tree-wide
// schedules that this site is to create, and the tasks that are left for the operator.
func (f carryFacts) decide() (p Carry) {
	if !f.here.known {
		p.leave(hints.Command("schedule", "list", f.scope.String()),
			"the schedules of this site could not be read, so none of %s is added: run this again", f.site)
		return p
	}
	for _, name := range slices.Sorted(maps.Keys(f.repos)) {
		f.decideRepo(&p, name)
	}
	theirs := f.theirRules()
	for _, s := range theirs {
		f.decideRule(&p, s)
	}
	for _, s := range f.here.rules {
		if _, found := findRule(theirs, s); f.there.known && !found {
			p.leave(hints.Command("schedule", "list", s.Tree),
				"%s applies here, but did not at %s: remove it if it was ended there on purpose", ruleName(s), f.site)
		}
	}
	f.decideSettings(&p)
	return p
}

// decideRepo adds a task for the operator to p if this site lacks the named backup repository, cannot read it, or does
// not find the other site's newest backup in it.
func (f carryFacts) decideRepo(p *Carry, name string) {
	list := hints.Command("backup", "list", "--repo", name)
	switch check := f.repos[name]; {
	case check.absent:
		p.leave(list, "this site can neither make nor restore the backups in %s, because %v", name, check.err)
	case check.err != nil:
		p.leave(list, "repository %s could not be read from this site: %v", name, check.err)
	case check.lacks != "":
		p.leave(list,
			"repository %s lacks backup %s of %s: if the sites use different storage, add that of %[3]s here under another name to restore from it",
			name, check.lacks, f.site)
	}
}

// decideRule decides what this site does with s, a schedule that the other site applies to a tree of directories, when
// those directories move here. It adds s to the schedules that p creates, adds a task for the operator, or does
// nothing. It never replaces a schedule of this site: the sites may differ on purpose, and their clocks cannot tell
// which change is the later one.
func (f carryFacts) decideRule(p *Carry, s api.Schedule) {
	own, exists := findRule(f.here.rules, s)
	weakened := f.weakenedBy(s, p.Schedules)
	switch {
	case exists:
		widened := schedule.Widen(own.ScheduleSettings, s.ScheduleSettings)
		protectsLess := widened != own.ScheduleSettings
		if !own.SameTimes(s.ScheduleSettings) || protectsLess {
			both := s
			both.ScheduleSettings = widened
			both.EverySeconds = s.EverySeconds
			both.Cron = s.Cron
			both.TimeZone = s.TimeZone
			p.leave(createCommand(both, "--replace"),
				"%s differs here (%s) from that at %s (%s): the directories that move get this site's times and the protection of both, and new ones only this site's",
				ruleName(s), settingsText(own), f.site, settingsText(s))
		}
	case !f.scope.Tree || !f.scope.Has(treeOf(s).DirectoryName):
		// The schedule is not created, because it would also apply to directories that the operator has not named. The
		// directories that move have it in their journals anyway.
		if f.scope.Tree {
			p.leave(createCommand(s, "--dry-run"), "%s reaches beyond %s, so new directories here do not get it", ruleName(s), f.scope)
		}
	case f.repos[s.Backup.Repo].absent:
		p.leave(createCommand(s),
			"new directories here do not get %s: create it once this site has repository %s", ruleName(s), s.Backup.Repo)
	case weakened != "":
		p.leave(createCommand(s, "--dry-run"), "%s is not added here, because %s would keep less than it does", ruleName(s), weakened)
	default:
		p.Schedules = append(p.Schedules, s)
	}
}

// weakenedBy returns the name of a directory that would lose protection, such as kept snapshots, if this site created
// rule, a schedule for a tree of directories. That happens if rule would replace a more protective schedule of the same
// name that the directory has from a tree. added has the other tree schedules that this site is about to create. The
// result is "" if no directory loses anything.
func (f carryFacts) weakenedBy(rule api.Schedule, added []api.Schedule) string {
	rules := slices.Concat(f.here.rules, added)
	found, _ := lists.Find(f.here.schedules, func(has api.Schedule) bool {
		name, _ := ParseDirectory(has.Directory) // its host has formatted it
		applies := func(r api.Schedule) bool { return r.Name == has.Name && treeOf(r).Has(name) }
		nearer := slices.ContainsFunc(rules, func(r api.Schedule) bool { return applies(r) && len(r.Tree) > len(rule.Tree) })
		replaced := has.Tree != "" && applies(rule) && !nearer // the directory would get rule instead of has
		return replaced && schedule.Widen(rule.ScheduleSettings, has.ScheduleSettings) != rule.ScheduleSettings
	})
	return found.Directory
}

// decideSettings adds a task for the operator to p for each kind of protection that ends when the directories move
// here, because it is a setting of only one site. These settings are synchronous mirroring, and a replica's --retain,
// --delay and --keep-removed. They are not copied automatically, because they would use the other site's space, or make
// guests wait for that site.
func (f carryFacts) decideSettings(p *Carry) {
	const named = 3
	there := map[string]api.Directory{}
	for _, d := range f.there.directories {
		there[d.Path] = d
	}
	synchronous := map[events.WhenAway][]string{}
	var retaining []string
	for _, d := range f.here.directories {
		other, found := there[d.Path]
		if other.WhenAway != "" && d.WhenAway == "" { // WhenAway is set only for synchronous mirroring
			synchronous[other.WhenAway] = append(synchronous[other.WhenAway], d.Name)
		}
		lacksRetain := d.Retain > 0 && other.Retain <= 0
		lacksDelay := d.Delay > 0 && other.Delay == 0
		lacksTrash := d.KeepRemoved > 0 && other.KeepRemoved == 0
		if found && (lacksRetain || lacksDelay || lacksTrash) {
			retaining = append(retaining, d.Name)
		}
	}

	for _, whenAway := range slices.Sorted(maps.Keys(synchronous)) {
		names := synchronous[whenAway]
		target := names[0]
		if len(names) == len(f.here.directories) {
			target = f.scope.String()
		}
		p.leave(hints.Command("mirror", "set", target, "--synchronous", "--when-away", string(whenAway)),
			"mirroring is synchronous from %s, but not from this site: %s", f.site, overview.Some(names, named))
	}
	if len(retaining) > 0 {
		p.leave("", "the replicas at %s lack the --retain, --delay or --keep-removed that this site has for %s",
			f.site, overview.Some(retaining, named))
	}
}
