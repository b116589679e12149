package dashboard

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

const (
	rowsMax      = 50
	nodesShown   = 100
	peersShown   = 100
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
	Nodes, Peers Table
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
	Journal                       string
	JournalMeter                  *Meter
}

// Page builds the overview for a query.
func (s *State) Page(q Query, now time.Time) Page {
	p := Page{
		Frame: s.frame("", now), Query: q,
		Nodes: newTable("nodes", "Nodes", "No node is known.", "Node", "State", "#Directories", "#Free space"),
		Peers: newTable("peers", "Peer sites", "No other site shares a pool.", "Site", "State", "Mirrors"),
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
	p.Figures, p.Lag, p.Space = s.figures(), s.worst.chart(lagFullScale), s.usage.panel(s.usage.sum, now)
	for _, pool := range s.last.Map.Pools {
		p.Pools = append(p.Pools, pool.Pool)
	}
	s.fillRows(&p)
	s.fillNodes(&p.Nodes, now)
	s.fillPeers(&p.Peers, now)
	s.fillGateways(&p.Gateways)
	for _, j := range s.summary.jobs.items {
		p.Jobs.add(s.jobCells(j.Job, Cell{Text: j.Name, Link: directoryURL(j.directory)}, now)...)
	}
	p.Jobs.limit(s.summary.jobs.total, s.command("job", "list"))
	return p
}

// frame begins the page of a directory, or the overview. It has a headline only if the site does not answer.
func (s *State) frame(directory string, now time.Time) Frame {
	f := Frame{
		Directory: directory, Events: s.eventRows(directory, now),
		Jobs: newTable("jobs", "Jobs", "No job is running.", "Job", "State", "#Progress"),
	}
	if s.last == nil {
		f.Headline = Headline{Unknown, "Not known yet", "The site has not answered: " + s.failure}
		return f
	}
	f.Site, f.Updated = s.last.Map.Site.Name, timestamp(s.last.At, now)
	if since := timestamp(s.failed, now); since.Known() {
		f.Headline = Headline{
			Unknown, "The site does not answer",
			"Since " + since.Clock() + " UTC, " + since.Age + " ago: " + s.failure + ". Showing data from " + f.Updated.Clock() + " UTC.",
		}
	}
	return f
}

// headline sums up a site that answers.
func (s *State) headline() Headline {
	n := len(s.rows)
	switch {
	case len(s.concerns) > 0:
		return attentionHeadline(s.concerns, "Of "+plural(n, "directory", "directories")+", "+plural(s.summary.unhealthy, "is", "are")+" affected.")
	case n == 0:
		return Headline{Good, "Nothing to guard yet", "There is no directory: tidemark image create POOL/DIR/IMAGE --size SIZE"}
	case s.summary.unprotected > 0:
		return Headline{Notice, "Nothing needs attention", plural(s.summary.unprotected, "directory is", "directories are") + unprotectedText}
	}
	return Headline{Good, "Everything is safe", plural(n, "directory is", "directories are") + " served, and replicas keep up."}
}

const unprotectedText = " unprotected: not mirrored to another site, paused or still being copied."

// figures returns the key numbers of the whole site.
func (s *State) figures() []Figure {
	sum := s.summary
	images := Figure{Name: "Images", Value: count(sum.images), More: size(sum.imageBytes) + " provisioned"}
	if sum.uncounted > 0 {
		images.More = plural(sum.uncounted, "directory", "directories") + " not counted"
	}
	lag := Figure{Name: "Worst lag", Value: shortSeconds(sum.worstLag), More: cmp.Or(sum.laggard, "nothing lags")}
	if sum.unheard > 0 {
		lag.More, lag.Level = plural(sum.unheard, "directory", "directories")+" out of contact", Alarm
	}
	return []Figure{
		{Name: "Directories", Value: count(len(s.rows)), More: count(sum.primaries) + " primary, " + count(len(s.rows)-sum.primaries) + " replica"},
		images,
		freeSpace(s.last.Reports.Disks),
		{Name: "Backlog", Value: size(sum.backlog), More: "not at the replicas yet"},
		lag,
	}
}

// fillRows fills in the page's rows that match the query, and its pagination.
func (s *State) fillRows(p *Page) {
	q, part := p.Query, strings.ToLower(p.Query.Text)
	var found []*row
	for i := range s.rows {
		r := &s.rows[i]
		if (q.Pool == "" || r.Pool() == q.Pool) && (part == "" || strings.Contains(strings.ToLower(r.Directory), part)) {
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
		p.Directories = count(from+min(1, len(p.Rows))) + "–" + count(from+len(p.Rows)) + " of " + count(len(found))
	}
	if page > 1 {
		p.Newer = q.URL(page - 1)
	}
	if page < pages {
		p.Older = q.URL(page + 1)
	}
}

func (s *State) directoryRow(r *row) DirectoryRow {
	d := DirectoryRow{
		Name: r.Directory, Link: directoryURL(r.Directory), Role: overview.RoleName(r.Role), State: words(r.ShownState()), Node: r.Node,
		Level: s.current(levelOf(r.rank)), Images: none, Space: s.usage.usedBy(r.Directory),
		Lag: shortSeconds(r.lag().Seconds), Backlog: size(r.lag().Bytes), Journal: size(r.Bytes),
	}
	if m := fillMeter(r.Bytes, r.BytesLimit); m.Percent >= meterShownPercent {
		d.JournalMeter = m
	}
	if r.Role != events.Master && r.Primary != "" {
		d.Role += " of " + r.Primary
	}
	if r.contents != nil {
		d.Images = count(r.contents.Images)
	}
	if len(r.Replicas) > 0 {
		d.Remark = r.ReplicaRemark()
	}
	switch {
	case !r.reported && r.Error != "":
		d.Lag, d.Backlog, d.Journal = none, none, none
	case r.Role == events.Master && len(r.Replicas) == 0:
		d.Lag, d.Backlog = none, "no replica"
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
			nodes[i.Node] = services{append(n.names, i.Service), min(cmp.Or(n.since, i.Since), i.Since)}
		}
		return nodes
	}
	site := s.last.Map.Site
	alive := group(site.Instances)
	silent := group(slices.DeleteFunc(slices.Clone(site.Silent), func(i api.Instance) bool { return now.Sub(i.Since.Time()) >= overview.SilenceRetention }))
	add := func(nodes map[string]services, level Level, state string) {
		for _, name := range first(slices.Sorted(maps.Keys(nodes)), nodesShown-len(t.Rows)) {
			n := nodes[name]
			slices.Sort(n.names)
			t.add(Cell{Text: name, More: strings.Join(n.names, ", ")}, Cell{Mark: s.current(level), Text: state, More: "since " + clock(n.since, now)},
				text(count(s.summary.held[name])), diskCell(s.last.Reports.Disks[name]))
		}
	}
	add(silent, Alarm, "silent")
	add(alive, Good, "alive")
	t.limit(len(silent)+len(alive), s.command("status"))
}

// fillPeers lists the other sites, the worst first.
func (s *State) fillPeers(t *Table, now time.Time) {
	pools := map[string][]string{}
	for _, p := range s.last.Map.Peers {
		name := p.Pool
		if p.Direction != events.ReceiveAndSend {
			name += " (" + string(p.Direction) + ")"
		}
		pools[p.Site] = append(pools[p.Site], name)
	}
	for _, site := range slices.Sorted(maps.Keys(pools)) {
		var contact api.Contact
		if i := slices.IndexFunc(s.last.Details.Contacts.Peers, func(c api.Contact) bool { return c.Site == site }); i >= 0 {
			contact = s.last.Details.Contacts.Peers[i]
		}
		seen := cmp.Or(s.summary.peers[site], &peerSummary{})
		state := peerState(contact, seen, now)
		state.Mark = s.current(state.Mark)
		t.add(Cell{Text: site, More: "pool " + overview.Some(pools[site], namesShown)}, state, seen.mirrors())
	}
	slices.SortStableFunc(t.Rows, func(a, b TableRow) int { return b.Level.severity() - a.Level.severity() })
	t.Rows = first(t.Rows, peersShown)
	t.limit(len(pools), s.command("status"))
}

// peerState describes another site. Policy's contact with it and the directories each notice failures that the other
// does not, so the worse view counts.
func peerState(c api.Contact, seen *peerSummary, now time.Time) Cell {
	replicas := func(state api.ReplicaState) string { return plural(seen.replicas[state], "replica", "replicas") }
	switch silent := seen.outages + seen.replicas[api.ReplicaSilent]; {
	case c.State == api.Unreachable:
		return Cell{Mark: Alarm, Text: "unreachable", More: "since " + clock(c.StateSince, now)}
	case silent > 0:
		return Cell{Mark: Alarm, Text: "unheard", More: plural(silent, "directory", "directories") + ", for " + age(duration(seen.silentFor))}
	case c.BackError != "":
		return Cell{Mark: Alarm, Text: "cannot reach this site"}
	case c.State == api.Reachable && c.Error != "":
		return Cell{Mark: Alarm, Text: "reachable, with an error"}
	case seen.replicas[api.ReplicaDisconnected] > 0:
		return Cell{Mark: Alarm, Text: "disconnected", More: replicas(api.ReplicaDisconnected)}
	case seen.replicas[api.ReplicaLagging] > 0:
		return Cell{Mark: Warning, Text: "lagging", More: replicas(api.ReplicaLagging)}
	case seen.replicas[api.ReplicaSyncing] > 0:
		return Cell{Mark: Notice, Text: "copying", More: replicas(api.ReplicaSyncing)}
	case c.State == api.Reachable:
		return Cell{Mark: Good, Text: "reachable", More: "since " + clock(c.StateSince, now)}
	case seen.replicas[api.ReplicaFollowing] > 0:
		return Cell{Mark: Good, Text: "following"}
	}
	return Cell{Mark: Unknown, Text: "not known"}
}

// mirrors says how many directories are mirrored in each direction.
func (p *peerSummary) mirrors() Cell {
	there := 0
	for _, n := range p.replicas {
		there += n
	}
	return Cell{Text: plural(there, "replica", "replicas") + " there", More: plural(p.followed, "replica", "replicas") + " here"}
}

func (s *State) fillGateways(t *Table) {
	for _, g := range s.summary.gateways.items {
		where := Cell{Text: g.directory, Link: directoryURL(g.directory)}
		if g.directories > 1 {
			where.More = "and " + count(g.directories-1) + " more"
		}
		t.add(text(cmp.Or(g.Name, g.ID.String())), Cell{Mark: s.current(clientLevel(g.State)), Text: g.State}, where, text(count(g.Images)))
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

// jobCells returns a row of the table of jobs. of names what the job works on.
func (s *State) jobCells(j api.Job, of Cell, now time.Time) []Cell {
	of.More = string(j.Type)
	state := Cell{Mark: s.current(jobLevel(j)), Text: string(j.State), More: cut(j.Error, detailMax)}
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
