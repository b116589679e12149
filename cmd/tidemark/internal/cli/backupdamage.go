package cli

import (
	"slices"
	"time"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// advisedMax bounds the backups that one piece of advice deals with. The next verification names the others.
const advisedMax = 20

// damageAdvice returns a text that tells the user what to do about the damaged backups of a repository. The parameter
// all lists every backup of that repository.
//
// If a directory has no intact backup that is as new as its damaged backup, the advice begins with making a new backup.
// A new backup stores the damaged data again, which may repair the older backups too. Damage that remains after one new
// backup, such as a lost segment of a continuous backup, is not repaired by more backups. The user then has to put the
// lost objects back, salvage what is left, or remove the backups.
func damageAdvice(repository string, damaged []api.DamagedBackup, all []api.Backup) prose.Text {
	ids := lists.Map(damaged[:min(len(damaged), advisedMax)], func(d api.DamagedBackup) string { return d.ID })
	var creates []prose.Text
	for _, b := range all {
		if slices.Contains(ids, b.ID) && b.Directory != "" && !hasWholeSuccessor(b, all) {
			creates = append(creates, hints.Command("backup", "create", b.Directory, "--repo", repository, "--wait"))
		}
	}

	remove := hints.Command(slices.Concat([]string{"backup", "remove"}, ids, []string{"--repo", repository})...)
	choices := "put the lost objects back, or save what is left with `backup restore --salvage` unless a head is lost, or give those backups up, " +
		"a base with all its moments: `" + remove + "`"
	ofUnknownDirectory := func(b api.Backup) bool { return slices.Contains(ids, b.ID) && b.Directory == "" }
	switch {
	case len(creates) == 0 && slices.ContainsFunc(all, ofUnknownDirectory):
		return "first see that each directory still has a whole backup, and make one where it has none: `" +
			hints.Command("backup", "list", "--repo", repository) + "`; then " + choices
	case len(creates) == 0:
		return "a further backup will not repair them, so it is your decision: " + choices
	}
	slices.Sort(creates)
	steps := append(slices.Compact(creates), hints.Command("backup", "verify", "--repo", repository))
	return "first make a new backup, which may repair them too: `" + prose.Join(steps, " && ") + "`; if no site can make one, " + choices
}

// hasWholeSuccessor reports whether old's directory has another backup that is complete, undamaged and at least as new.
func hasWholeSuccessor(old api.Backup, all []api.Backup) bool {
	return slices.ContainsFunc(all, func(b api.Backup) bool {
		later := b.Time >= old.Time
		// A time in the future shows that a clock was wrong, so compare the journal positions instead.
		if max(b.Time, old.Time).Time().After(time.Now()) {
			later = b.Position >= old.Position
		}
		whole := b.State == string(repo.Complete) && b.Damage == ""
		return later && whole && b.ID != old.ID && b.Directory == old.Directory
	})
}
