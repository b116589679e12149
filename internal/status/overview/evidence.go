package overview

import (
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

// Covers reports whether the survey has all the reports that would show the warning w if its problem still existed. The
// caller can then conclude from the absence of w that the problem has ended. If the result is false, w may be absent
// only because a report is missing. A warning whose subject has been removed is covered.
func (s Survey) Covers(w Warning) bool {
	if s.Map.Site.NoQuorum { // the map is stale
		return w.Condition == condition.MonitoringBlind
	}

	from := w.Condition.Row().From
	switch {
	case from == condition.Map:
		return true
	case from == condition.Webhooks:
		return s.Map.Webhooks != nil
	case slices.Contains(s.Details.Failed, from):
		return false
	case from == condition.Peers:
		return !slices.ContainsFunc(s.Details.Contacts.Peers, func(p api.Contact) bool {
			return p.State == api.ContactUnknown && w.Subject == Subject{OfSite, p.Site}
		})
	case s.lacksNode(w), s.Reports.hidesSettings(w), s.isUnchecked(w):
		return false
	case from == condition.Nodes, from == condition.Receivers:
		return true
	case w.Subject.Kind == OfNATS:
		return !slices.Contains(s.Details.Failed, condition.Nodes)
	case len(s.Reports.Silent) > 0: // what is left comes from the hosts of directories
		return false
	case strings.HasPrefix(string(w.Condition), "guest_"):
		// Every open copy reports on its guest, even a replaced primary. A row without contents has no such report.
		return !slices.ContainsFunc(s.Rows, func(row Row) bool { return row.contents == nil && s.dependsOn(w, row) })
	}
	return !slices.ContainsFunc(s.Rows, func(row Row) bool { return row.isUnsettled() && s.dependsOn(w, row) })
}

// UncheckedOf names the directories of a host for which the absence of a warning proves nothing yet. u.Backups has the
// directories with a backup that the host has not tried yet. u.Guests has the directories whose guest's current
// hypervisor has not reported.
func UncheckedOf(all []api.ReportedStatus) (u api.Unchecked) {
	for _, d := range all {
		if slices.ContainsFunc(d.Backups, func(b api.LastBackup) bool { return b.Untried }) {
			u.Backups = append(u.Backups, d.Name)
		}
		// Only a report from the guest's current hypervisor counts, because a former one keeps reporting the guest as off.
		heard := slices.ContainsFunc(d.Guest.Reports, func(r api.GuestReport) bool { return r.Host == d.Guest.Host })
		if d.Guest.Host != "" && !heard && d.Ended == nil {
			u.Guests = append(u.Guests, d.Name)
		}
	}
	return u
}

func (r *Reports) addUnchecked(report api.Report) {
	r.Unchecked.Backups = append(r.Unchecked.Backups, report.Unchecked.Backups...)
	r.Unchecked.Guests = append(r.Unchecked.Guests, report.Unchecked.Guests...)
}

// isUnchecked reports whether the problem of warning w could still exist unnoticed, although the responsible host
// answers. A host forgets its measurements when it restarts, such as a disk's growth or a backup's result. Other
// problems show only through another machine: a split brain through the other site, and a guest's trouble through its
// hypervisor.
func (s Survey) isUnchecked(w Warning) bool {
	switch w.Condition {
	case condition.DiskFilling:
		return mayStillFill(s.Reports.Disks[w.Subject.Name])
	case condition.BackupOverdue, condition.BackupLagging, condition.BackupIncomplete:
		return slices.Contains(s.Reports.Unchecked.Backups, w.Directory)
	case condition.SplitBrain, condition.GuestRunsTwice:
		return slices.ContainsFunc(s.Rows, func(row Row) bool { return row.Directory == w.Directory && s.isCutOff(row) })
	default:
		return isGuestTrouble(w.Condition) && slices.Contains(s.Reports.Unchecked.Guests, w.Directory)
	}
}

// isGuestTrouble reports whether only the report of a hypervisor shows a condition.
func isGuestTrouble(c condition.Name) bool {
	message, _ := guestAt{}.advice(c)
	return message != ""
}

// isCutOff reports whether a directory is in contact with no other site, although it should be.
func (s Survey) isCutOff(row Row) bool {
	if row.Role != events.Master {
		return row.Outage != nil
	}
	followed := slices.ContainsFunc(row.Replicas, func(r api.Replica) bool { return r.State != api.ReplicaSilent && r.SilentFor == 0 })
	peerAway := slices.ContainsFunc(s.Details.Contacts.Peers, func(p api.Contact) bool {
		away := p.State == api.Unreachable || p.State == api.ContactUnknown
		return away && s.sharesPool(p.Site, row)
	})
	return peerAway && !followed
}

func (s Survey) sharesPool(site string, row Row) bool {
	return slices.ContainsFunc(s.Map.Peers, func(p PoolPeer) bool { return p.Site == site && p.Pool == row.Pool() })
}

// lacksNode reports whether a silent node may be the only node that knows of warning w. That is so if w is about the
// silent node, or is of a kind that any single node may raise. Nodes that have been silent for [SilenceRetention] no
// longer count.
func (s Survey) lacksNode(w Warning) bool {
	atAnyNode := w.Subject.Kind == OfNATS || w.Condition == condition.WritesStranded || w.Condition == condition.BackupDamaged
	return slices.ContainsFunc(s.Map.Site.Silent, func(i api.Instance) bool {
		mayKnow := atAnyNode || w.Subject == Named(i.Node)
		return mayKnow && events.InstantOf(s.At).Sub(i.Since) < SilenceRetention
	})
}

// dependsOn reports whether a warning may come from a directory's report.
func (s Survey) dependsOn(w Warning, row Row) bool {
	if w.Directory != "" {
		return w.Directory == row.Directory
	}
	if isSite(w) {
		return s.sharesPool(w.Subject.Name, row)
	}
	return w.Subject == Subject{OfPool, row.Pool()}
}

// isUnsettled reports whether a directory's report is missing or incomplete: it is being moved or opened, or its
// replicas have not had the time to connect.
func (row Row) isUnsettled() bool {
	if row.Mapping != Mapped || (row.Role == events.Master && !row.isOpen()) {
		return true
	}
	return slices.ContainsFunc(row.Replicas, func(r api.Replica) bool { return r.State == api.ReplicaAwaited })
}

// isOpen reports whether a primary's host has it open, and so describes its replicas, clients and jobs.
func (m Mirror) isOpen() bool {
	return slices.Contains([]string{primaryReady, "importing", "full", string(events.OutcomeNoQuorum)}, m.primaryState)
}
