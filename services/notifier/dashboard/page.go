package dashboard

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

const (
	rowsMax      = 50
	nodesShown   = 100
	namesShown   = 3
	lagFullScale = 10 // seconds; the smallest scale of a chart
)

// Frame is what all pages have. The templates in assets refer to the fields and methods of pages by name.
type Frame struct {
	Site, Node, Version string
	Assets              string // version of the files that the page loads
	Directory           string // empty in the overview
	Search              string // the query string of the page's stream
	Headline            Headline
	Concerns            []Concern
	MoreConcerns        int
	Figures             []Figure
	Risks               []Risk
	Lag                 *Chart
	Space               SpacePanel
	Gateways, Jobs      Table
	Events              []EventRow
	Updated             Timestamp
}

// Title returns the title of the page's window.
func (f Frame) Title() string {
	where := cmp.Or(f.Site, "Tidemark")
	if f.Directory != "" {
		where = f.Directory + " – " + where
	}
	return f.Headline.Title + " – " + where
}

// Page is the overview of the site.
type Page struct {
	Frame
	Query        Query
	Pools        []string
	Rows         []DirectoryRow
	Directories  string // how many of how many are shown
	Older, Newer string // links to the next and the previous page; empty for none
	Trends       Trends
	PoolRows     []PoolRow
	MorePools    int
	Nodes        Table
	Drills       Table
	Guests       Table
}

// Headline is the one-sentence summary of a page.
type Headline struct {
	Level       Level
	Title, More string
}

// Figure is a key number.
type Figure struct {
	Name, Value, More string
	Level             Level
}

// DirectoryRow is a directory.
type DirectoryRow struct {
	Name, Link, Role, State, Node string
	Remark                        string // on the replicas of a primary
	Level                         Level
	Images, Space                 string
	Lag, Backlog                  string
	Chart                         *Chart
	Snapshot, Backup              string // their ages
	Journal                       string // on disk
	JournalMeter                  *Meter
}

// Page builds the overview for a query.
func (s *State) Page(q Query, now time.Time) Page {
	p := Page{
		Frame: s.frame("", now), Query: q, Drills: s.drillTable(), Guests: s.guestTable(),
		Nodes: newTable("nodes", "Nodes", "No node is known.", "Node", "State", "#Directories", "#Free space"),
	}
	p.Search = q.Search()
	p.Gateways = newTable("gateways", "Gateways", "No gateway uses a directory here.", "Gateway", "State", "Directories", "#Open images")
	s.fillConcerns(&p.Frame, s.concerns, now)
	if s.last == nil {
		return p
	}
	if s.failed.IsZero() {
		p.Headline = s.headline()
	}

	p.Risks = s.risks(s.total, s.summary.histories, s.concerns)
	p.Trends = s.trends(q, now)
	p.Figures = s.figures()
	p.Space = s.usage.sitePanel(now)
	for _, pool := range s.last.Map.Pools {
		p.Pools = append(p.Pools, pool.Pool)
	}
	s.fillRows(&p)
	s.fillNodes(&p.Nodes, now)
	s.fillPools(&p, now)
	s.fillGateways(&p.Gateways)
	for _, j := range s.summary.jobs.items {
		p.Jobs.add(s.jobCells(j.Job, Cell{Text: j.Name, Link: directoryURL(j.directory)}, now)...)
	}
	p.Jobs.limit(s.summary.jobs.total, s.command("job", "list"))
	return p
}

// frame returns the parts that all pages share, for the page of a directory, or for the overview if the name is empty.
// It sets the headline only if the site does not answer polls. Otherwise the caller sets it.
func (s *State) frame(directory string, now time.Time) Frame {
	f := Frame{
		Directory: directory, Events: s.eventRows(directory, now),
		Jobs: newTable("jobs", "Jobs", "No job is running.", "Job", "State", "#Progress"),
	}
	if s.last == nil {
		f.Headline = Headline{Unknown, "Not known yet", "The site has not answered: " + s.failure}
		return f
	}
	f.Site = s.last.Map.Site.Name
	f.Updated = timestamp(s.last.At, now)
	if since := timestamp(s.failed, now); since.Known() {
		f.Headline = Headline{
			Level: Unknown,
			Title: "The site does not answer",
			More:  "Since " + since.Clock() + " UTC, " + since.Age + " ago: " + s.failure + ". Showing data from " + f.Updated.Clock() + " UTC.",
		}
	}
	return f
}

// headline returns the summary at the top of the overview page. The last poll of the site must have succeeded.
func (s *State) headline() Headline {
	n := len(s.rows)
	switch {
	case len(s.concerns) > 0:
		affected := "Of " + plural(n, "directory", "directories") + ", " + plural(s.summary.unhealthy, "is", "are") + " affected."
		return attentionHeadline(s.concerns, s.servingText()+affected)
	case n == 0:
		return Headline{Good, "Nothing to guard yet", "There is no directory: tidemark image create POOL/DIR/IMAGE --size SIZE"}
	case s.summary.unprotected > 0:
		return Headline{Notice, calm, plural(s.summary.unprotected, "directory is", "directories are") + unprotectedText}
	case s.unprotectedDomains() != "":
		return Headline{Notice, calm, s.unprotectedDomains()}
	}
	return calmHeadline(s.total.Protection, s.summary.unmirrored, "Everything is safe")
}

// servingText returns a sentence for the overview's headline that says how many primaries still serve their guests,
// with a space at its end. It returns "" unless the worst thing that needs attention is critical, and at least one
// primary serves its guests.
func (s *State) servingText() string {
	switch serving := s.summary.serving; {
	case serving == 0 || !s.concerns[0].Rank.Critical():
		return ""
	case serving < s.total.Primaries:
		return "Guests are served by " + count(serving) + " of the " + count(s.total.Primaries) + " primaries here. "
	}
	return "Guests are served by every primary here. "
}

const unprotectedText = " unprotected: no second copy, no replica at another site, no snapshot and no backup."

// lagFigure returns the site's key figure "Lag": the age of the data in the replica that lags most. That is also how
// many seconds of writes would be lost with the primary's site.
func (s *State) lagFigure() Figure {
	f := Figure{Name: "Lag", Value: none, More: "no replica"}
	if c := s.total.Replica; c.Have > 0 {
		f.Value = quantity.Spaced(c.OldestSeconds)
		f.More = "of the oldest replica"
	} else if c.Unknown > 0 {
		f.More = "not known"
	}
	if s.summary.unheard > 0 {
		f.More = count(s.summary.unheard) + " out of contact"
		f.Level = Alarm
	}
	return f
}

// figures returns the key numbers of the whole site.
func (s *State) figures() []Figure {
	sum := s.summary
	images := Figure{Name: "Images", Value: count(sum.images), More: size(sum.imageBytes) + " provisioned"}
	if sum.uncounted > 0 {
		images.More = plural(sum.uncounted, "directory", "directories") + " not counted"
	}
	backlog := Figure{Name: "Backlog", Value: none}
	if sum.knowsBacklog {
		backlog.Value = size(sum.backlog)
	}
	return []Figure{{Name: "Total", Value: count(len(s.rows))}, images, backlog}
}

// fillRows fills in the page's rows that match the query, and its pagination.
func (s *State) fillRows(p *Page) {
	q := p.Query
	part := strings.ToLower(p.Query.Text)
	var found []*row
	for i := range s.rows {
		r := &s.rows[i]
		inPool := q.Pool == "" || r.Pool() == q.Pool
		if inPool && (part == "" || strings.Contains(strings.ToLower(r.Directory), part)) {
			found = append(found, r)
		}
	}

	pages := max(1, (len(found)+rowsMax-1)/rowsMax)
	page := max(1, min(q.Page, pages))
	from := (page - 1) * rowsMax
	for _, r := range first(found[from:], rowsMax) {
		p.Rows = append(p.Rows, s.directoryRow(r))
	}
	p.Query.Page = page
	p.Directories = count(len(s.rows))
	if len(p.Rows) < len(s.rows) {
		firstShown := from + min(1, len(p.Rows)) // 0 if nothing matches
		p.Directories = count(firstShown) + "–" + count(from+len(p.Rows)) + " of " + count(len(found))
	}
	if page > 1 {
		p.Newer = q.URL(page - 1)
	}
	if page < pages {
		p.Older = q.URL(page + 1)
	}
}

// directoryRow returns a directory's row in the overview.
func (s *State) directoryRow(r *row) DirectoryRow {
	used := s.usage.directories[r.Directory]
	d := DirectoryRow{
		Name:     r.Directory,
		Link:     directoryURL(r.Directory),
		Role:     overview.RoleName(r.Role),
		State:    words(r.ShownState()),
		Node:     r.Node,
		Level:    s.current(levelOf(r.rank)),
		Images:   none,
		Space:    measured(used.UsedBytes),
		Journal:  measured(used.JournalBytes),
		Lag:      lagText(r.lag()),
		Backlog:  size(r.lag().Bytes),
		Snapshot: coverageText(r.protection.Snapshot),
		Backup:   coverageText(r.protection.Backup),
	}
	if m := fillMeter(r.Bytes, r.BytesLimit); m.Percent >= meterShownPercent {
		d.JournalMeter = m
	}

	if r.Role != events.Master && r.Primary != "" {
		d.Role += " of " + r.Primary
	}
	if r.State == api.StateReplaced {
		d.Role = "former primary"
	} else if site := r.ReplacedSite(); site != "" {
		d.Remark = site + " does not follow"
	}
	if r.contents != nil {
		d.Images = count(r.contents.Images)
	}
	if !r.knowsBacklog() {
		d.Backlog = none
	}
	if r.Role != events.Master && r.protection.Backup.None > 0 {
		d.Backup = "none here"
	}
	if len(r.Replicas) > 0 && !r.diverged() && r.ReplacedSite() == "" {
		d.Remark = r.ReplicaRemark()
	}
	if r.Transition != "" && r.rank == healthy {
		d.Level = Notice
		d.State = string(r.Transition)
		d.Remark = ""
	}

	// A replaced primary at another site does not count as a replica.
	isReplica := func(p api.Replica) bool { return p.Site != r.ReplacedSite() }
	switch {
	case !r.reported && r.Error != "", r.diverged():
		d.Lag = none
		d.Backlog = none
	case r.Role == events.Master && !slices.ContainsFunc(r.Replicas, isReplica):
		d.Lag = none
		d.Backlog = "no replica"
	default:
		d.Chart = s.lags[r.Directory].chart(lagFullScale)
	}
	return d
}

// fillNodes lists the nodes with a silent service and then the others, by name.
func (s *State) fillNodes(t *Table, now time.Time) {
	type services struct {
		names []string
		since events.Instant // the earliest
	}
	group := func(instances []api.Instance) map[string]services {
		nodes := map[string]services{}
		for _, i := range instances {
			n := nodes[i.Node]
			n.names = append(n.names, i.Service)
			if n.since == 0 || i.Since < n.since {
				n.since = i.Since
			}
			nodes[i.Node] = n
		}
		return nodes
	}

	site := s.last.Map.Site
	alive := group(site.Instances)
	longSilent := func(i api.Instance) bool { return now.Sub(i.Since.Time()) >= overview.SilenceRetention }
	silent := group(slices.DeleteFunc(slices.Clone(site.Silent), longSilent))

	add := func(nodes map[string]services, level Level, state string) {
		room := nodesShown - len(t.Rows)
		for _, name := range first(slices.Sorted(maps.Keys(nodes)), room) {
			n := nodes[name]
			slices.Sort(n.names)
			t.add(
				Cell{Text: name, More: strings.Join(n.names, ", ")},
				Cell{Mark: s.current(level), Text: state, More: "since " + clock(n.since, now)},
				text(count(s.summary.held[name])),
				diskCell(s.last.Reports.Disks[name]),
			)
		}
	}
	add(silent, Alarm, "silent")
	add(alive, Good, "alive")
	t.limit(len(silent)+len(alive), s.command("status"))
}

// fillGateways fills the overview's table of the gateways and programs that use the site's directories.
func (s *State) fillGateways(t *Table) {
	for _, g := range s.summary.gateways.items {
		where := Cell{Text: g.directory, Link: directoryURL(g.directory)}
		if g.directories > 1 {
			where.More = "and " + count(g.directories-1) + " more"
		}
		state := Cell{Mark: s.current(clientLevel(g.State)), Text: g.State}
		t.add(text(cmp.Or(g.Name, g.ID.String())), state, where, text(count(g.Images)))
	}
	t.limit(s.summary.gateways.total, "")
	if s.summary.uncounted > 0 && len(t.Rows) == 0 {
		t.Empty = "None is reported. A directory's page asks its node."
	}
}

func clientLevel(state string) Level {
	switch state {
	case api.ClientConnected:
		return Good
	case api.ClientEvicted, api.ClientDelayed, clientPartlyEvicted, clientRefused:
		return Warning
	}
	return Notice
}

func jobLevel(j api.Job) Level {
	switch {
	case j.PausedByError(), j.Ending == events.JobFailed:
		return Warning
	case j.Ending != "":
		return Plain
	case j.State == events.JobIsRunning, j.State == events.JobIsFinalizing:
		return Good
	}
	return Notice
}

// jobCells returns a job's row in the table of jobs: what the job works on, its state, and its progress or the time of
// its end. The parameter of is the first cell, which names the image or directory.
func (s *State) jobCells(j api.Job, of Cell, now time.Time) []Cell {
	of.More = string(j.Type)
	state := Cell{Mark: s.current(jobLevel(j)), Text: string(j.State), More: cut(j.Error.String(), detailMax)}
	if j.Ending != "" {
		state.Text = string(j.Ending)
		return []Cell{of, state, text(clock(j.Ended, now))}
	}
	if j.Ready {
		state.More = cmp.Or(state.More, "waits for a pivot or a cancel")
		return []Cell{of, state, {Text: "100%", Meter: &Meter{100, Plain}}}
	}
	if j.Bandwidth > 0 && state.More == "" {
		state.More = "at most " + size(j.Bandwidth) + "/s"
	}
	done := percent(j.Cur, j.End)
	progress := Cell{Text: count(done) + "%", Meter: &Meter{done, Plain}}
	if j.End > 1 { // a job whose size is not known yet has an end of 1
		progress.More = size(j.Cur) + " of " + size(j.End)
	}
	return []Cell{of, state, progress}
}
