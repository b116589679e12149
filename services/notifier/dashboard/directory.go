package dashboard

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/schedule"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

const (
	copiesShown = 50
	// notFound is the headline for a name that the site does not know.
	notFound = "There is no such directory"
)

// DirectoryPage is the page of one directory.
type DirectoryPage struct {
	Frame
	// Found is false if the site has no such directory, or has never answered.
	Found bool
	// Outdated says why the details are missing or old, or is empty.
	Outdated                           string
	Images, Snapshots, Copies, History Table
}

// DirectoryPage builds the page of a directory.
func (s *State) DirectoryPage(name string, now time.Time) DirectoryPage {
	p := DirectoryPage{
		Frame:     s.frame(name, now),
		Images:    newTable("images", "Images", "There is no image.", "Image", "State", "#Size", "#Written", "#Snapshots", "Open at"),
		Snapshots: newTable("snapshots", "Snapshots", "There is no snapshot.", "Snapshot", "Made", "#Position", "#Written"),
		Copies:    newTable("copies", "Copies and replicas", "No copy is known.", "Copy", "State", "#Position", "#Lag"),
		History:   newTable("history", "History and marks", "There is no mark.", "Mark", "Made", "#Position"),
	}
	p.Search = directorySearch(name)
	p.Gateways = newTable("gateways", "Gateways", "No gateway uses this directory.", "Gateway", "State", "#Last write")
	r := s.row(name)
	if r == nil {
		if p.Headline.Title == "" { // the site answers
			p.Headline = Headline{Unknown, notFound, "Site " + p.Site + " has no directory of this name. It may have been removed."}
		}
		s.fillConcerns(&p.Frame, nil, now)
		return p
	}

	p.Found = true
	concerns := s.concernsAbout(r)
	sum := summarize([]row{*r})
	if s.failed.IsZero() {
		p.Headline = directoryHeadline(r, sum.unmirrored, concerns)
	}
	s.fillConcerns(&p.Frame, concerns, now)
	p.Risks = s.risks(r.protection, sum.histories, concerns)

	shown := s.directoryRow(r)
	p.Figures = directoryFigures(r, shown, s.last.At)
	p.Lag = shown.Chart
	p.Space = s.usage.panel(s.usage.directories[name], now)
	s.fillCopies(&p.Copies, r, shown)
	for _, j := range first(r.Jobs, jobsShown) {
		p.Jobs.add(s.jobCells(j, text(cmp.Or(j.Image, name)), now)...)
	}
	p.Jobs.limit(len(r.Jobs), s.command("job", "list"))
	s.fillDetails(&p, r, now)
	return p
}

// directoryHeadline returns the summary at the top of a directory's page. concerns are the things about the directory
// that need attention, the worst first. unmirrored is 1 if the directory has no current replica at another site, and
// otherwise 0.
func directoryHeadline(r *row, unmirrored int, concerns []concern) Headline {
	place := "This site is its primary."
	if r.Role != events.Master {
		place = "This site keeps a replica of " + cmp.Or(r.Primary, "another site") + "'s directory."
	} else if r.State == api.StateReplaced {
		place = "This site was its primary."
	}
	switch {
	case len(concerns) > 0 && concerns[0].Rank.Critical() && r.serves:
		return attentionHeadline(concerns, place+" Its guests are served.")
	case len(concerns) > 0:
		return attentionHeadline(concerns, place)
	case r.Transition != "":
		return Headline{Notice, calm, "It is " + overview.TransitionText(r.Transition) + "."}
	case r.unprotected():
		return Headline{Notice, calm, "It is" + unprotectedText}
	}
	h := calmHeadline(r.protection.Protection, unmirrored, "This directory is safe")
	h.More = place + " " + h.More
	return h
}

// directoryFigures returns the key numbers on a directory's page. shown is the directory's row in the overview.
func directoryFigures(r *row, shown DirectoryRow, now time.Time) []Figure {
	images := Figure{Name: "Images", Value: shown.Images}
	if r.contents != nil {
		images.More = size(r.contents.Size) + " provisioned"
	}

	journal := Figure{Name: "Journal", Value: shown.Journal, More: "on disk"}
	if r.BytesLimit > 0 {
		fill := fillMeter(r.Bytes, r.BytesLimit)
		journal.More = "on disk; " + count(fill.Percent) + "% full"
		journal.Level = fill.Level
	}

	lag := Figure{Name: "Lag", Value: shown.Lag, More: "at most " + quantity.Spaced(r.LagAllowed()) + " expected"}
	if r.unheard() {
		lag.More = "out of contact"
		lag.Level = Alarm
	} else if shown.Lag == none {
		lag.More = shown.Backlog
	}

	role := Figure{Name: "Role", Value: overview.RoleName(r.Role), More: "at no node"}
	if r.Node != "" {
		role.More = "at node " + r.Node
	}
	position := Figure{Name: "Position", Value: positionText(r.Position)}
	if r.Durability != "" {
		position.More = "durability " + r.Durability
	}

	figures := []Figure{role, images, position, journal, proofFigure(r.Scrub, now), lag}
	return slices.Concat(figures, scheduleFigures(r.Schedules, now), backupFigures(r.Backups))
}

// scheduleFigures returns a key figure for each snapshot schedule of a directory: the age of its last snapshot.
func scheduleFigures(all []api.Schedule, now time.Time) (figures []Figure) {
	for _, s := range all {
		if s.BackupOnly {
			continue
		}
		f := Figure{Name: "Last snapshot of " + s.Name, Value: none, More: schedule.WhenText(s.ScheduleSettings)}
		if s.AgeUnknown {
			f.Value = "unknown"
		} else if s.Snapshots > 0 {
			f.Value = quantity.Spaced(max(s.AgeSeconds, now.Sub(s.LastTaken.Time()).Seconds())) + " ago"
		}
		if s.Overdue {
			f.More = "overdue; " + f.More
			f.Level = Warning
		}
		figures = append(figures, f)
	}
	return figures
}

// backupFigures returns the key figures for a directory's backups: the age of each last good backup and, for a
// continuous backup, the age of the newest point in time that it can restore.
func backupFigures(all []api.LastBackup) (figures []Figure) {
	for _, b := range all {
		f := Figure{Name: "Last backup to " + b.Repo, Value: none, More: "by command"}
		if b.Schedule != "" {
			f.More = "schedule " + b.Schedule
		}
		if b.AgeUnknown {
			f.Value = "unknown"
		} else if b.ID != "" {
			f.Value = quantity.Spaced(b.AgeSeconds) + " ago"
		}
		if b.Overdue {
			f.More = "overdue; " + f.More
			f.Level = Warning
		}
		figures = append(figures, f)
		if b.Continuous != nil {
			figures = append(figures, momentFigure(b))
		}
	}
	return figures
}

// momentFigure returns the key figure of a continuous backup: the age of the newest point in time that it can restore.
func momentFigure(b api.LastBackup) Figure {
	f := Figure{Name: "Continuous backup to " + b.Repo, Value: overview.MomentAgeText(*b.Continuous), More: "schedule " + b.Schedule}
	if b.Continuous.Late {
		f.More = "lags; " + f.More
		f.Level = Warning
	}
	return f
}

// proofFigure returns the key figure "Proven" of a directory, with the result of its last scrub. The figure is the
// percentage of the stored bytes whose checksums need no further confirmation by the other copies. s is nil if the host
// has not reported that.
func proofFigure(s *api.ScrubStatus, now time.Time) Figure {
	if s == nil {
		return Figure{Name: "Proven", Value: none}
	}
	f := Figure{Name: "Proven", Value: overview.ProvenText(s), More: "not scrubbed yet"}
	if s.Overdue {
		f.Level = Warning
	}
	if s.Last != nil {
		f.More = "scrubbed " + clock(s.Last.Ended, now) + ": " + overview.ScrubText(s.Last)
	}
	return f
}

func positionText(p events.Position) string {
	if p == 0 {
		return none
	}
	return p.String()
}

// fillCopies fills the table of a directory's copies. At a replica, the primary at the other site comes first. Then
// come the copy of this site's owner, the standbys at this site, and the replicas at other sites. shown is the
// directory's row on the overview page.
func (s *State) fillCopies(t *Table, r *row, shown DirectoryRow) {
	ownName := Cell{Text: "node " + cmp.Or(r.Node, none), More: overview.RoleName(r.Role) + ", this site"}
	ownState := Cell{Mark: s.current(ownLevel(r)), Text: shown.State}
	ownLag := text(none)
	if r.Progress != nil {
		ownState.More = overview.ProgressText(r.Progress)
	}

	// At a replica, the primary comes first.
	if r.Role != events.Master && r.reported {
		ownLag = lagCell(r.Lag)
		primary := Cell{Mark: s.current(Good), Text: "in contact"}
		switch {
		case r.Outage != nil:
			primary = Cell{Mark: Alarm, Text: "unheard", More: "for " + quantity.Spaced(s.last.At.Sub(r.Outage.Since.Time()).Seconds())}
		case r.Demoted:
			primary = Cell{Mark: Warning, Text: "demoted"}
		case r.State != overview.Replaying:
			primary = Cell{Mark: Unknown, Text: "not followed"}
		}
		t.add(Cell{Text: "site " + cmp.Or(r.Primary, none), More: "primary"}, primary, text(none), text(none))
	}
	t.add(ownName, ownState, text(positionText(r.Position)), ownLag)

	if r.Cluster != nil {
		t.Note = "quorum: " + words(r.ShownQuorum())
		for _, m := range r.Cluster.Nodes {
			if m.Node == r.Node {
				continue
			}
			name := Cell{Text: "node " + m.Node, More: "standby, " + words(string(m.Role))}
			state := Cell{Mark: s.current(memberLevel(m.State)), Text: memberState(m.State), More: cut(m.Error.String(), detailMax)}
			t.add(name, state, text(positionText(m.Position)), text(none))
		}
	}

	for _, replica := range r.Replicas {
		cells := s.replicaCells(replica, r.Nodes, s.last.Map.Site.Name)
		if why := r.HindranceRemark(replica); why != "" {
			state := &cells[1]
			state.Text = strings.TrimPrefix(why, "is ")
			state.More = ""
		}
		t.add(cells...)
	}

	total := len(t.Rows)
	t.Rows = first(t.Rows, copiesShown)
	t.limit(total, s.command("mirror", "status", r.Directory))
}

// ownLevel returns the severity to show for the copy of a directory's owner at this site, regardless of the state of
// the other copies.
func ownLevel(r *row) Level {
	switch {
	case r.Error != "", r.FullDisk != "", r.Outage != nil:
		return Alarm
	case r.Role == events.Master, r.State == overview.Replaying:
		return Good
	}
	return Notice
}

// replicaCells returns the table row of a directory's replica at another site: its name, state, position and lag. The
// position is that of the most advanced copy at that site. copies are the followers of the directory's journal, named
// SITE.NODE, and here is the name of this site.
func (s *State) replicaCells(replica api.Replica, copies []overview.Copy, here string) []Cell {
	name := Cell{Text: "site " + replica.Site, More: "replica"}
	var position events.Position
	for _, c := range copies {
		node, atThatSite := strings.CutPrefix(c.Node, replica.Site+".")
		if atThatSite && replica.Site != here && c.Position >= position {
			position = c.Position
			name.More = "replica, node " + node
		}
	}

	state := Cell{Mark: Notice, Text: string(replica.State)}
	switch replica.State {
	case api.ReplicaFollowing:
		state.Mark = s.current(Good)
	case api.ReplicaLagging:
		state.Mark = Warning
		state.Text = "lagging"
	case api.ReplicaSilent:
		state.Mark = Alarm
		state.More = "for " + quantity.Spaced(replica.SilentFor)
	case api.ReplicaDisconnected:
		state.Mark = Alarm
	case api.ReplicaSyncing, api.ReplicaAwaited:
	}
	return []Cell{name, state, text(positionText(position)), lagCell(replica.Lag)}
}

func lagText(l api.Lag) string {
	if l.Unknown {
		return "unknown"
	}
	return quantity.Spaced(l.Seconds)
}

func lagCell(l api.Lag) Cell {
	l.Seconds = max(l.Seconds, l.SilentFor)
	c := text(lagText(l))
	if l.Entries > 0 {
		c.More = size(l.Bytes)
	}
	return c
}

func memberLevel(state api.MemberState) Level {
	switch state {
	case api.MemberHealthy:
		return Good
	case api.MemberFaulty, api.MemberGone:
		return Alarm
	default:
		return Notice
	}
}

func memberState(state api.MemberState) string {
	switch state {
	case api.MemberHealthy:
		return "healthy"
	case api.MemberAbsent:
		return "being made"
	default:
		return string(state)
	}
}

// fillDetails fills the tables of a directory's page whose content only the directory's host knows: gateways, images,
// snapshots, ended jobs and history. It uses the cached replies of that host. If those are missing or old, the page
// says so and why.
func (s *State) fillDetails(p *DirectoryPage, r *row, now time.Time) {
	d := cmp.Or(s.details[r.ID], &cachedDetails{})
	why := d.failure
	if !s.failed.IsZero() {
		why = s.failure
	} else if !r.reported {
		why = "no node reports on the directory"
	}
	const what = "Images, snapshots, gateways and marks "
	switch at := timestamp(d.at, now); {
	case !at.Known():
		p.Outdated = what + "are not known yet: " + cmp.Or(why, "the node is being asked") + "."
		for _, t := range []*Table{&p.Images, &p.Snapshots, &p.Gateways, &p.History} {
			t.Empty = "Not known yet."
		}
	case why != "" || now.Sub(d.at) > time.Minute:
		p.Outdated = what + "are those of " + at.Clock() + " UTC, " + at.Age + " ago: " + cmp.Or(why, "the node is being asked") + "."
	}

	if r.Role == events.Master {
		s.fillClients(&p.Gateways, d.gateways, r)
	} else {
		p.Gateways.Empty = "Gateways write at the primary."
	}
	s.fillImages(&p.Images, d.details, r.Directory)
	s.fillSnapshots(&p.Snapshots, d.snapshots, r.Directory, now)

	// A job that has ended may still be in the last poll, and so in the table already.
	for _, j := range d.ended.items {
		if !slices.ContainsFunc(r.Jobs, func(open api.Job) bool { return open.ID == j.ID }) {
			p.Jobs.add(s.jobCells(j, text(cmp.Or(j.Image, r.Directory)), now)...)
		}
	}

	for _, m := range d.marks.items {
		p.History.add(text(m.Name), text(clock(m.Time, now)), text(positionText(m.Position)))
	}
	p.History.limit(d.marks.total, s.command("history", r.Directory))
	if !d.at.IsZero() {
		p.History.Note = historyText(d.history, now)
	}
}

// fillClients fills the table of the gateways and programs that use a directory.
func (s *State) fillClients(t *Table, clients part[api.KnownClient], r *row) {
	for _, c := range clients.items {
		c.State = r.clientState(c.ID, c.State)
		state := Cell{Mark: s.current(clientLevel(c.State)), Text: c.State, More: cut(c.Reason, detailMax)}
		if c.SecondsAway > 0 && state.More == "" {
			state.More = "away for " + quantity.Spaced(c.SecondsAway)
		}
		t.add(Cell{Text: cmp.Or(c.Name, c.ID.String()), More: c.ID.String()}, state, text(positionText(c.LastCommitted)))
	}
	t.limit(clients.total, s.command("client", "list", r.Directory))
}

// fillImages fills the table of images on a directory's page.
func (s *State) fillImages(t *Table, d details, directory string) {
	for _, i := range d.images.items {
		name := text(i.Image)
		state := Cell{Mark: s.current(imageLevel(i)), Text: "writable"}
		if i.Parent != "" {
			name.More = "clone of " + i.Parent
		} else if slices.Contains(i.Features, events.FeatureLocal) {
			name.More = "local: not mirrored"
		}
		switch {
		case i.Quarantine != nil:
			state.Text = "quarantined"
			state.More = cut(i.Quarantine.Cause, detailMax)
		case i.ConflictOf != "":
			state.Text = "conflict image"
			state.More = "of " + i.ConflictOf
		case i.ReadOnly:
			state.Text = "read-only"
		}
		openAt := cmp.Or(overview.Some(d.openAt[i.Image], namesShown), none)
		t.add(name, state, text(size(i.Size)), text(size(i.UsedBytes)), text(count(i.Snapshots)), text(openAt))
	}
	if d.snapshots.total > 0 {
		t.Note = "written: since the last snapshot"
	}
	t.limit(d.images.total, s.command("image", "list", directory))
}

func imageLevel(i api.Image) Level {
	switch {
	case i.Quarantine != nil:
		return Alarm
	case i.ConflictOf != "":
		return Warning
	}
	return Good
}

// fillSnapshots fills the table of snapshots on a directory's page. Snapshots of several images that were made together
// share one row.
func (s *State) fillSnapshots(t *Table, groups part[snapshotGroup], directory string, now time.Time) {
	for _, g := range groups.items {
		about := []string{g.Image}
		if g.images > 1 {
			about[0] = count(g.images) + " images"
		}
		if g.Protected {
			about = append(about, "protected")
		}
		if g.Children > 0 {
			about = append(about, plural(g.Children, "clone", "clones"))
		}
		name := Cell{Text: g.Snapshot.Snapshot, More: strings.Join(about, ", ")}
		t.add(name, text(clock(g.Created, now)), text(positionText(g.Position)), text(size(g.UsedBytes)))
	}
	if groups.total > 0 {
		t.Note = "written: since the snapshot before"
	}
	t.limit(groups.total, s.command("snap", "list", directory))
}

// historyText says how far back a directory can be restored.
func historyText(h api.RetainedHistory, now time.Time) string {
	if h.KeepSeconds == 0 {
		return "no history is kept"
	}
	kept := "keeps " + quantity.Spaced(h.KeepSeconds)
	if h.Reaches != nil {
		kept += ", reaches back to " + clock(h.Reaches.Time, now)
	}
	return kept
}
