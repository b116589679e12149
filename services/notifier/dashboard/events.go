package dashboard

import (
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

const (
	// eventsMax is how many recent events are retained. A directory's page shows its own among them.
	eventsMax   = 4096
	eventsShown = 8
	// burstSpan is within what time the same event of several directories is one row.
	burstSpan = time.Minute
	// detailMax bounds the bytes of an event's detail.
	detailMax = 500
)

// EventRow is a lifecycle event.
type EventRow struct {
	When                           Timestamp
	Level                          Level
	What, Of, Link, Detail, AtNode string
	Others                         int // how many more directories had the same event at about that time
}

// ApplyEvent adds a lifecycle event to the recent events that pages show, and drops the oldest beyond eventsMax.
func (s *State) ApplyEvent(f events.LifecycleNoted) {
	if c := f.Condition; c != nil { // drop the remedy, which is shown only while the condition holds
		f.Detail = c.Message
		f.Condition = &events.ConditionNote{Name: c.Name, Subject: c.Subject, Severity: c.Severity}
	}
	f.Detail = strings.Clone(cut(f.Detail, detailMax))
	dropped := max(0, len(s.recent)-eventsMax+1)
	s.recent = append(s.recent[dropped:], f)
}

// burst is the same event in several directories of a pool.
type burst struct {
	last  events.LifecycleNoted
	paths map[string]bool
}

// takes reports whether the earlier event f belongs to the burst, a group of like events that a page shows as one row.
// It does if it is the same kind of event, shortly before, in another directory of the same pool.
func (b *burst) takes(f *events.LifecycleNoted) bool {
	sameKind := f.What == b.last.What && (f.Condition == nil || f.With == b.last.With)
	closeInTime := b.last.At.Sub(f.At) <= burstSpan
	return sameKind && f.Pool == b.last.Pool && closeInTime && !b.paths[f.Path]
}

// eventRows returns the rows for the newest lifecycle events of a directory, or of the whole site if the name is empty.
// If several directories of a pool had the same kind of event at about the same time, those events form a burst and
// share one row.
func (s *State) eventRows(directory string, now time.Time) (rows []EventRow) {
	pool, path, _ := strings.Cut(directory, "/")
	path = "/" + path
	var bursts []burst // one for each row
	for _, f := range slices.Backward(s.recent) {
		full := len(rows) == eventsShown
		if full && bursts[eventsShown-1].last.At.Sub(f.At) > burstSpan {
			break // no earlier event can join a row
		}
		if directory != "" && (f.Pool != pool || f.Path != path) {
			continue
		}

		// The row of a burst shows a detail or a node only if all events of the burst agree on it.
		if i := slices.IndexFunc(bursts, func(b burst) bool { return b.takes(&f) }); i >= 0 {
			bursts[i].paths[f.Path] = true
			rows[i].Others++
			if f.Detail != bursts[i].last.Detail || f.With != bursts[i].last.With {
				rows[i].Detail = ""
			}
			if f.Node != rows[i].AtNode {
				rows[i].AtNode = ""
			}
			continue
		}
		if full {
			continue
		}

		bursts = append(bursts, burst{last: f, paths: map[string]bool{f.Path: true}})
		r := eventRow(f, now)
		if f.Pool != "" && directory == "" {
			r.Of = events.DirectoryName{Pool: f.Pool, Path: f.Path}.String()
			if s.row(r.Of) != nil {
				r.Link = directoryURL(r.Of)
			}
		}
		if f.Pool != "" && s.hasOnlyNode(f.Node) {
			r.AtNode = ""
		}
		rows = append(rows, r)
	}
	return rows
}

// hasOnlyNode reports whether the site has no other node.
func (s *State) hasOnlyNode(node string) bool {
	other := func(i api.Instance) bool { return i.Node != node }
	return s.last != nil && !slices.ContainsFunc(s.last.Map.Site.Instances, other) && !slices.ContainsFunc(s.last.Map.Site.Silent, other)
}

// eventRow describes an event, without its directory.
func eventRow(f events.LifecycleNoted, now time.Time) EventRow {
	r := EventRow{When: timestamp(f.At.Time(), now), Level: eventLevel(f.What), What: eventText(f.What), Detail: detailOf(f), AtNode: f.Node}
	c := f.Condition
	if c == nil {
		return r
	}

	r.Level = levelOf(condition.Name(c.Name).Row().Rank)
	r.What = words(c.Name)
	r.Detail = f.Detail
	r.AtNode = "" // the node has only observed the condition
	if f.Pool == "" {
		r.Of = c.Subject
	}
	if f.What == events.ConditionEnded {
		r.Level = Good
		r.What = "ended: " + r.What
		r.Detail = ""
	}
	return r
}

// detailOf returns the text that a page shows next to a lifecycle event: the other party of the event, such as a site
// or a service, and the event's detail. It leaves out repetitions, and an ID if there is a detail. It also replaces
// master and slave, which the event uses because programs read it too, by the role names that operators see.
func detailOf(f events.LifecycleNoted) string {
	detail := f.Detail
	for _, role := range []events.Role{events.Master, events.Slave} {
		if rest, ok := strings.CutPrefix(detail, "as "+string(role)); ok {
			detail = "as " + overview.RoleName(role) + rest
		}
	}
	if detail == string(f.What) {
		detail = ""
	}

	isID := len(f.With) == 16 && strings.Trim(f.With, "0123456789abcdef") == "" // of a site or a client
	switch {
	case f.With == "", slices.Contains(strings.Fields(detail), f.With):
		return detail
	case isID && detail != "":
		return detail
	case detail == "":
		return f.With
	}
	return f.With + ", " + detail
}

// eventText returns the words that a page shows for a kind of lifecycle event. A kind without a case of its own, which
// may come from a later release, is shown as its name with spaces for underscores.
func eventText(what events.Lifecycle) string {
	switch what {
	case events.Created, events.Removed, events.Opened, events.Closed, events.Assigned, events.Released:
		return "directory " + string(what)
	case events.Tracked:
		return "replica added"
	case events.InstanceJoined:
		return "service started"
	case events.InstanceLeft:
		return "service stopped"
	case events.InstanceLost:
		return "service lost"
	case events.InstanceDuplicated:
		return "service duplicated"
	case events.Diverged:
		return "split brain"
	case events.Reunited:
		return "split brain resolved"
	case events.RPOExceeded:
		return "RPO exceeded"
	case events.RPORestored:
		return "RPO restored"
	case events.JournalRoom:
		return "journal has room again"
	case events.HistoryRoom:
		return "history has room again"
	case events.ImageAside:
		return "image quarantined"
	case events.ImageWhole:
		return "image intact again"
	case events.HistoryWasConfigured:
		return "history settings changed"
	case events.ImageWasLinked:
		return "image name added"
	case events.ImageWasUnlinked:
		return "image name removed"
	case events.CopyMended:
		return "copy repaired"
	default:
		return words(string(what))
	}
}

// eventLevel returns the severity of a lifecycle event.
func eventLevel(what events.Lifecycle) Level {
	switch what {
	case events.Diverged, events.Failed, events.LostTail, events.VerifyMismatched, events.JournalFull, events.ImageAside,
		events.ReadFailed, events.SynchronousWaiting, events.SynchronousDegraded, events.QuorumLost, events.BackupDamaged:
		return Alarm
	case events.Fenced, events.InstanceLost, events.InstanceDuplicated, events.JobHitError, events.Evicted, events.WritesKept,
		events.BlocksRepaired, events.FilesRestored, events.ScheduleFailed, events.FreezeFailed, events.BackupFailed, events.DrillFailed:
		return Warning
	case events.Promoted, events.Demoted, events.JournalReset, events.LocalDropped, events.ResyncStarted, events.ResyncAsked,
		events.JobReady, events.Recovering, events.TakenOver, events.ImageWasRemoved, events.ImageWasRestored, events.SnapshotWasRolledBack:
		return Notice
	case events.Assigned: // the default would show it as good news, but it only rarely ends a problem
		return Plain
	default:
		if _, lasts := what.EndedBy(); lasts {
			return Warning
		}
		if _, ends := what.Ends(); ends {
			return Good
		}
		return Plain
	}
}
