package overview

import (
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// hasEnded reports whether a replica's primary has removed the directory, or is removing it.
func (m Mirror) hasEnded() bool { return m.Ended != nil || m.Ending }

// EndText says which site has removed a directory, and when.
func EndText(e events.DirectoryEnd) string {
	return "site " + e.Site + " removed the directory at " + e.At.Time().Format(time.RFC3339)
}

// endDescription describes a replica whose primary has removed the directory or is removing it. Unless the operator has
// already chosen to keep the copy, the text for a finished removal includes the choices.
func (m Mirror) endDescription() prose.Text {
	switch {
	case m.Ended == nil:
		return "its primary is removing the directory"
	case m.Ended.Kept:
		return prose.Sprintf("%s; this copy is kept", EndText(*m.Ended))
	}
	return prose.Sprintf("%s; %s", EndText(*m.Ended), m.endChoices().Text())
}

// endChoices returns the operator's choices for a replica whose primary has removed the directory: keep the copy,
// delete it, or make it the primary.
func (m Mirror) endChoices() hints.Advice {
	name := hints.Directory(m.Directory)
	free := hints.Line{hints.Here("mirror", "remove", "--ended", name)}
	if m.Retain > 0 {
		free = slices.Insert(free, 0, hints.Here("mirror", "set", name, "--retain", "off"))
	}
	revive := "revive the directory here"
	if m.Delay > 0 {
		revive = "export its images, because a promotion applies the removals that --delay has held back, and only then " + revive
	}
	return hints.Do("keep the copy", hints.Here("mirror", "keep", name)).Or("delete it", free...).
		Or(revive, hints.Here("mirror", "promote", "--force", name))
}

// endWarnings returns all warnings of a replica whose primary has removed the directory or is removing it. Most of the
// usual checks are skipped, because such a replica cannot lag and its schedules have nothing to do. After the removal,
// one warning asks the operator to decide what happens to the copy.
func (row Row) endWarnings() []Warning {
	found := append(row.damageWarnings(), row.clusterWarnings()...)
	if row.Ended == nil {
		return found
	}
	if w, unhealthy := row.stateWarning(); unhealthy && w.Condition != condition.DirectoryMoving {
		found = append(found, w)
	}
	if row.Ended.Kept {
		return found
	}

	show := hints.Here("mirror", "status", hints.Directory(row.Directory))
	do := hints.Do("decide whether to keep, delete or revive it; see the commands", show)
	do = append(do, row.endChoices()...)
	return append(found, row.warning(condition.ReplicaEnded, do,
		"site %s removed the directory, and this copy may hold the last of its data", row.Ended.Site))
}

// absenceHint is the advice for a replica that has not ended, although its peers no longer have the directory, or
// have only replicas without a primary.
func (row Row) absenceHint() hints.Advice {
	name := hints.Directory(row.Directory)
	do := hints.Do("no peer has a copy that it can follow, so decide whether it is lost or unwanted; see what they have",
		hints.Here("mirror", "available", row.Pool()))
	if !row.Unpromotable {
		do = do.Or("make this copy the primary", hints.Here("mirror", "promote", "--force", name))
	}
	return do.Or("delete this copy", hints.Here("mirror", "remove", name))
}
