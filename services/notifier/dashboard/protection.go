package dashboard

import (
	"cmp"
	"strings"

	"tidemark/internal/base/quantity"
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

// risks returns what the directories summed up in p would lose now in each of four mishaps: the loss of a node, of the
// primary site or of every site, and a guest that ruins its data. An old replica, snapshot or backup alone does not
// raise the severity. Only a matching condition among the concerns does. histories is the number of directories that
// can be restored to a point in time.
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

// copiesRisk returns what the directories summed up in p would lose if one node of this site were lost.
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

// coverageRisk returns what a mishap would cost a set of directories, given one kind of protection against it, such as
// snapshots. c counts the directories that have that protection, that lack it, and that have not reported. lack is the
// text for a missing protection, such as "no snapshot". Directories without the protection are reported in preference
// to the age of the oldest protection, because they would lose more.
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
		r.Loss = quantity.Spaced(c.OldestSeconds)
		r.Unit = "of writes at most"
		if total > 1 {
			r.More = "all " + count(total) + " covered"
		}
		if total > 1 && r.Loss != quantity.Spaced(0) {
			r.Oldest = c.Oldest
			r.Link = directoryURL(c.Oldest)
		}
		return r
	}
	if c.Have > 0 && c.Unknown == 0 {
		r.More = count(c.Have) + " would lose up to " + quantity.Spaced(c.OldestSeconds)
	}
	return r
}

// forSome returns a statement about n out of total directories. Unless it holds for all of them, it is followed by a
// remark such as "for 2 of 5".
func forSome(n, total int, statement string) string {
	if n == total {
		return statement
	}
	return statement + " for " + count(n) + " of " + count(total)
}

// raise increases the severity of the risk to that of the worst of the given conditions that occurs among the concerns,
// the things that need attention now. It never lowers the severity.
func (r *Risk) raise(concerns []concern, conditions ...condition.Name) {
	for _, name := range conditions {
		for i := range concerns {
			if level := levelOf(name.Row().Rank); level.severity() > r.Level.severity() && concerns[i].has(name) {
				r.Level = level
			}
		}
	}
}

// shortfall returns a phrase that lists the protections (replica, snapshot, backup) that some directories lack or have
// not reported. It returns "" if nothing is lacking. unmirrored is the number of directories without a current replica
// at another site. A missing second copy at this site is not listed, because a replica covers the loss of a node too.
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

// calmHeadline returns the headline of a page on which nothing needs attention. The parameter safe is the title to use
// if every directory has a current replica, a snapshot and a backup. Otherwise the headline says which of those are
// lacking. unmirrored is the number of directories without a current replica at another site.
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
		return quantity.Spaced(c.OldestSeconds) + strings.TrimPrefix(text, quantity.Age(c.OldestSeconds))
	}
	return cmp.Or(text, none)
}
