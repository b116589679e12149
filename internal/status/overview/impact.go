package overview

import (
	"cmp"
	"maps"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

// Activity is how the guests of a directory are doing, as far as this site knows.
type Activity int

// The activities, the worst first.
const (
	RunningTwice Activity = iota
	Failing               // I/O errors have reached them, or will
	Paused
	Waiting // their disks do not answer
	Off
	Unserved // no site is primary
	Unreachable
	Running
	Elsewhere     // another site serves them, and is not known to be away
	Uninterrupted // their disks answer, and no hypervisor reports on them
)

// GuestState is the activity of a directory's guests, and the host or site at which they are, if that is known.
type GuestState struct {
	Activity Activity
	At       string
}

// GuestGroup has the guests in one state. A directory without a known guest stands for its users.
type GuestGroup struct {
	GuestState
	Names []string // nil for those that a brief survey omits
}

// Impact is how the guests that a cause concerns are doing. It describes the present, whichever cause has brought that
// about.
type Impact struct {
	// Names are those of all groups, or nil if the cause concerns the site and no particular directory.
	Names []string
	// OnlyGuests is set if no name is that of a directory.
	OnlyGuests bool
	Groups     []GuestGroup // the worst first; nil if the site has no directories, or could not be surveyed
	Replicas   api.Coverage
}

// Impact describes how the guests of the directories are doing, and how well replicas protect them. If directories is
// empty, it describes the whole site. A brief survey has no rows for healthy directories, so these get an assumed
// state, and their protection counts as unknown.
func (s Survey) Impact(directories []string) Impact {
	if len(directories) == 0 {
		return s.siteImpact()
	}
	omitted := setOf(directories) // in the end, those that have no row
	var rows []Row
	for _, row := range s.Rows {
		if omitted[row.Directory] {
			rows = append(rows, row)
			delete(omitted, row.Directory)
		}
	}

	out := Impact{Names: lists.Map(rows, Row.guestName), Groups: s.guestGroups(rows)}
	out.OnlyGuests = lists.Count(rows, Row.HasGuest) == len(directories)
	for _, row := range rows {
		out.Replicas = out.Replicas.Plus(s.guestCoverage(row))
	}
	if names := slices.Sorted(maps.Keys(omitted)); len(names) > 0 {
		out.Names = append(out.Names, names...)
		out.Groups = append(out.Groups, GuestGroup{GuestState: s.omittedState(), Names: names})
		out.Replicas.Unknown += len(names)
	}
	return out
}

// siteImpact describes how all guests of the site are doing, except those of ended replicas. If the survey omits the
// healthy directories, one group without names stands for them and for all guests in the same state.
func (s Survey) siteImpact() Impact {
	rows := slices.DeleteFunc(slices.Clone(s.Rows), Row.hasEnded)
	out := Impact{Groups: s.guestGroups(rows), Replicas: TotalProtection(s.Protection()).Replica}
	if len(s.Rows) < s.Map.DirectoryCount() {
		omitted := s.omittedState()
		out.Groups = slices.DeleteFunc(out.Groups, func(g GuestGroup) bool { return g.GuestState == omitted })
		out.Groups = append(out.Groups, GuestGroup{GuestState: omitted})
	}
	return out
}

// omittedState returns the state that is assumed for the guests of the directories that a brief survey omits. Such a
// directory is healthy, unless the site has no quorum or the directory's host gave no report.
func (s Survey) omittedState() GuestState {
	switch {
	case s.Map.Site.NoQuorum:
		return GuestState{Activity: Waiting}
	case len(s.Reports.Silent) > 0:
		return GuestState{Activity: Unreachable}
	}
	return GuestState{Activity: Uninterrupted}
}

// guestGroups groups the guests of the directories in rows by their state, the worst state first. Guests that another
// site serves count as unreachable while that site is not heard.
func (s Survey) guestGroups(rows []Row) (groups []GuestGroup) {
	outages := s.outages()
	for _, row := range rows {
		state := row.guestState(s.Map.Site.NoQuorum)
		if _, isAway := outages[state.At]; isAway && state.Activity == Elsewhere {
			state = GuestState{Activity: Unreachable}
		}
		i := slices.IndexFunc(groups, func(g GuestGroup) bool { return g.GuestState == state })
		if i < 0 {
			i = len(groups)
			groups = append(groups, GuestGroup{GuestState: state})
		}
		groups[i].Names = append(groups[i].Names, row.guestName())
	}
	slices.SortStableFunc(groups, func(a, b GuestGroup) int { return cmp.Compare(a.Activity, b.Activity) })
	return groups
}

func (row Row) guestName() string { return cmp.Or(row.guest.Domain, row.Directory) }

// guestState returns how a directory's guests are doing. It prefers the hypervisors' reports, and otherwise infers the
// state from whether the directory serves its disks. noQuorum says that this site has no quorum. Activities are
// ordered, and a lower value is worse.
func (row Row) guestState(noQuorum bool) GuestState {
	if len(row.guest.Twice) > 0 {
		return GuestState{Activity: RunningTwice}
	}
	byDisks := row.diskState(noQuorum)
	for _, r := range row.guest.Reports {
		state := reportedState(r)
		formerHost := state.Activity == Off && r.Host != row.guest.Host
		notServed := byDisks.Activity <= Waiting || (byDisks.Activity == Unserved && !row.hasEnded())
		switch {
		case formerHost, state.Activity == Unreachable: // this report tells nothing
		case state.Activity == Running && notServed:
			// The guest only seems well, because it has not touched its disks since they stopped answering.
			return byDisks
		default:
			return state
		}
	}
	unwatched := row.guest.Unwatched || row.guest.Left != ""
	if unwatched && byDisks.Activity > Unreachable {
		return GuestState{Activity: Unreachable}
	}
	return byDisks
}

// reportedState returns the state of a guest according to one hypervisor's report. It returns Unreachable if the report
// does not show the state.
func reportedState(r api.GuestReport) GuestState {
	has := func(names ...condition.Name) bool {
		return slices.ContainsFunc(r.Troubles, func(t api.GuestTrouble) bool { return slices.Contains(names, condition.Name(t.Condition)) })
	}
	switch {
	case has(condition.GuestPaused, condition.GuestNotResumed, condition.GuestPausesAgain, condition.GuestMoveUnfinished):
		return GuestState{Paused, r.Host}
	case r.Stopped, has(condition.GuestAwaitsSite, condition.GuestAwaitsPeers, condition.GuestNotStarted, condition.GuestReloadUnfinished):
		return GuestState{Activity: Off}
	case has(condition.GuestIOErrors):
		return GuestState{Activity: Failing}
	case r.RunningSeconds > 0:
		return GuestState{Running, r.Host}
	}
	return GuestState{Activity: Unreachable}
}

// diskState infers how a directory's guests are doing from the state of the directory alone, without the reports of
// hypervisors. noQuorum says that this site has no quorum.
func (row Row) diskState(noQuorum bool) GuestState {
	awayWithImages := func(c api.KnownClient) bool { return c.State != api.ClientEvicted && len(c.Open) > 0 }
	switch {
	case row.Replaced != nil && row.Replaced.Followed, row.Demoted, row.hasEnded():
		return GuestState{Activity: Unserved}
	case row.Replaced != nil && row.Replaced.Silent, row.Outage != nil, row.Absent, row.Successor != nil:
		return GuestState{Activity: Unreachable}
	case row.Replaced != nil:
		return GuestState{Elsewhere, row.Replaced.By}
	case row.Role != events.Master:
		return GuestState{Elsewhere, row.Primary}
	case len(FailingClients(row.ClientsStatus)) > 0, len(row.Quarantined) > 0, row.hasUnreadableImage():
		return GuestState{Activity: Failing}
	case noQuorum, !row.takesWrites():
		return GuestState{Activity: Waiting}
	case slices.ContainsFunc(row.AbsentClients, awayWithImages):
		return GuestState{Activity: Unreachable}
	}
	return GuestState{Activity: Uninterrupted}
}

// hasUnreadableImage reports whether an image or a clone has an unreadable range. It ignores damage that is only in a
// snapshot, the history or the trash.
func (row Row) hasUnreadableImage() bool {
	return slices.ContainsFunc(row.Unreadable, func(u api.Unreadable) bool { return !u.NotInImage || len(u.Clones) > 0 })
}

// takesWrites reports whether the directory is a ready primary, and nothing makes its writes or flushes wait.
func (row Row) takesWrites() bool {
	restoring := slices.ContainsFunc(row.Jobs, func(j api.Job) bool { return j.Type == events.JobRestore })
	flushesWait := row.Synchronous != nil && row.Synchronous.State == api.Waiting
	held := restoring || flushesWait || row.Recovery != nil || row.FullDisk != "" || row.lacksMasters()
	return row.primaryState == primaryReady && !held
}

// guestCoverage returns whether a replica protects the directory's guest, and how old the replica's data is. The guest
// counts as unprotected if a fail-over would get damaged disks, or would not get all the disks that the guest now uses.
func (s Survey) guestCoverage(row Row) api.Coverage {
	damaged := row.Role != events.Master && (row.Mismatches > 0 || row.hasUnreadableImage())
	differs := row.Scrub != nil && len(row.Scrub.Differences) > 0
	if damaged || differs || row.guest.Left != "" || row.guest.Unprotected != "" {
		return row.coverage() // without ages, this counts as unprotected
	}
	return row.Protection(s.At).Replica
}

// PoolSide stands for the primaries, or for the replicas, that a site has in a pool.
type PoolSide struct {
	Pool    string
	Primary bool
}

// WholeSides returns the sides whose directories are all in the given list. A side is either all the primaries or all
// the replicas that this site has in one pool. Sides with only one directory are left out.
func (s Survey) WholeSides(directories []string) (whole []PoolSide) {
	concerned := setOf(directories)
	counts := map[PoolSide]int{}
	for _, row := range s.Rows {
		if concerned[row.Directory] {
			counts[PoolSide{Pool: row.Pool(), Primary: row.Role == events.Master}]++
		}
	}
	for _, p := range s.Protection() {
		sizes := map[bool]int{true: p.Primaries, false: p.Directories - p.Primaries} // by PoolSide.Primary
		for primary, size := range sizes {
			side := PoolSide{Pool: p.Pool, Primary: primary}
			if size > 1 && counts[side] >= size {
				whole = append(whole, side)
			}
		}
	}
	return whole
}
