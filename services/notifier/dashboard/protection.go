package dashboard

import (
	"cmp"
	"strings"

	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

// Risk is a mishap, and what one kind of protection would not save from it.
type Risk struct {
	Kind, Mishap string
	Level        Level
	Loss, Unit   string // as "3 s" and "of writes"
	More, Also   string
	Oldest, Link string // the directory that would lose most
}

// risks says what some directories would lose now. An age looks alarming only if one of their conditions says so.
// histories counts those that can be restored to a point in time.
func (s *State) risks(p overview.PoolProtection, histories int, concerns []concern) []Risk {
	if p.Directories == 0 {
		return nil
	}
	replica := coverageRisk("Replica", "if the primary site is lost", "no replica that could take over", p.Replica)
	replica.raise(concerns, condition.ReplicaLagging, condition.ReplicaUnheard, condition.PrimaryReplaced, condition.ReplicaStalled,
		condition.ReplicaDisconnected, condition.ReplicaMissing, condition.SplitBrain)

	snapshot := coverageRisk("Snapshots", "if a guest ruins its data", "no snapshot", p.Snapshot)
	if histories > 0 {
		snapshot.Also = forSome(histories, p.Directories, "a history can restore other times")
	}
	snapshot.raise(concerns, condition.SnapshotOverdue)

	backup := coverageRisk("Backups", "if every site is lost", "no backup by this site", p.Backup)
	if p.Primaries == 0 && p.Backup.Have == 0 {
		backup.Level = Unknown
		backup.Loss = "Not known"
		backup.More = "none by this site; see the primary"
	}
	backup.raise(concerns, condition.BackupOverdue, condition.BackupLagging, condition.BackupDamaged)

	all := []Risk{copiesRisk(p), replica, snapshot, backup}
	for i := range all {
		all[i].Level = s.current(all[i].Level)
	}
	return all
}

// copiesRisk says what the loss of one node would cost some directories.
func copiesRisk(p overview.PoolProtection) Risk {
	r := Risk{Kind: "Copies", Mishap: "if a node is lost", Level: Notice}
	switch c := p.Copies; {
	case c.Directories == 0:
		r.Level = Unknown
		r.Loss = "Not known"
	case c.Fewest == 0:
		r.Level = Alarm
		r.Loss = "No healthy copy"
		r.More = "of at least one directory"
	case c.Single > 0:
		r.Loss = "The only copy here"
		r.More = forSome(c.Single, c.Directories, "no second copy at this site")
		if p.Replica.Have == p.Directories {
			r.More = "the next one is at another site"
		}
	default:
		r.Level = Good
		r.Loss = "Nothing"
		r.More = p.CopiesText() + " copies at this site"
	}
	return r
}

// coverageRisk says what a mishap would cost directories that have the coverage c by one kind of protection. lack describes
// a directory without it. The risk shows the worst case first: a directory without the protection loses more than the
// oldest with it.
func coverageRisk(kind, mishap, lack string, c api.Coverage) Risk {
	r := Risk{Kind: kind, Mishap: mishap, Level: Notice}
	total := c.Have + c.None + c.Unknown
	switch {
	case total == 0:
		r.Level = Plain
		r.Loss = "Nothing"
		r.More = "there is no image"
	case c.None == total:
		r.Loss = "Not covered"
		r.More = lack
	case c.None > 0 && c.Unknown > 0:
		r.Loss = "Up to " + count(c.None+c.Unknown) + " of " + count(total)
		r.Unit = "not covered"
		r.More = lack + " for " + count(c.None) + "; not known for " + count(c.Unknown)
	case c.None > 0:
		r.Loss = count(c.None) + " of " + count(total)
		r.Unit = "not covered"
		r.More = lack
	case c.Unknown > 0:
		r.Level = Unknown
		r.Loss = "Not known"
		r.More = forSome(c.Unknown, total, "no report")
	default:
		r.Level = Good
		r.Loss = shortSeconds(c.OldestSeconds)
		r.Unit = "of writes at most"
		if total > 1 {
			r.More = "all " + count(total) + " covered"
		}
		if total > 1 && r.Loss != shortSeconds(0) {
			r.Oldest = c.Oldest
			r.Link = directoryURL(c.Oldest)
		}
		return r
	}
	if c.Have > 0 && c.Unknown == 0 {
		r.More = count(c.Have) + " would lose up to " + shortSeconds(c.OldestSeconds)
	}
	return r
}

// forSome qualifies a statement that holds for n of some directories.
func forSome(n, total int, statement string) string {
	if n == total {
		return statement
	}
	return statement + " for " + count(n) + " of " + count(total)
}

// raise gives the risk the level of the worst of the conditions that holds.
func (r *Risk) raise(concerns []concern, conditions ...condition.Name) {
	for _, name := range conditions {
		for i := range concerns {
			if level := levelOf(name.Row().Rank); level.severity() > r.Level.severity() && concerns[i].has(name) {
				r.Level = level
			}
		}
	}
}

// shortfall lists the kinds of protection that not all directories are known to have, or returns "". unmirrored counts
// those without a current replica. A second copy is not asked for, because a replica covers the loss of a node too.
func shortfall(p api.Protection, unmirrored int) string {
	var lacks []string
	add := func(n int, lack string) {
		if n > 0 {
			lacks = append(lacks, forSome(n, p.Directories, lack))
		}
	}
	add(unmirrored, "no current replica at another site")
	add(p.Snapshot.None, "no snapshot")
	add(p.Backup.None, "no backup by this site")
	add(max(p.Snapshot.Unknown, p.Backup.Unknown), "no report on snapshots or backups")
	if last := len(lacks) - 1; last > 0 {
		return strings.Join(lacks[:last], ", ") + ", and " + lacks[last]
	}
	return strings.Join(lacks, "")
}

// calmHeadline sums up directories that need no attention. It uses the title safe only if they lack no kind of protection.
func calmHeadline(p api.Protection, unmirrored int, safe string) Headline {
	switch lacks := shortfall(p, unmirrored); {
	case lacks == "":
		return Headline{Good, safe, "Replicas keep up, and there are snapshots and backups."}
	case unmirrored == 0:
		return Headline{Good, calm, "Replicas keep up. There is " + lacks + "."}
	default:
		return Headline{Notice, calm, "There is " + lacks + "."}
	}
}

const calm = "Nothing needs attention"

// coverageText is [overview.CoverageText], but formats the age at its start as the page does.
func coverageText(c api.Coverage) string {
	text := overview.CoverageText(c)
	if c.Have > 0 {
		return shortSeconds(c.OldestSeconds) + strings.TrimPrefix(text, overview.AgeText(c.OldestSeconds))
	}
	return cmp.Or(text, none)
}
