package dashboard

import (
	"cmp"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/status/hints"
	"tidemark/internal/status/overview"
)

const (
	rowsMax      = 50
	concernsMax  = 12
	eventsShown  = 15
	queryMax     = 200
	nodesShown   = 100
	peersShown   = 100
	lagFullScale = 10 // seconds; the smallest scale of a chart
)

// Query is the filter and page number that a reader requested.
type Query struct {
	Text string // part of a name
	Pool string
	Page int // from 1
}

// ParseQuery parses a query, and ignores invalid values.
func ParseQuery(v url.Values) Query {
	q := Query{Text: v.Get("q"), Pool: v.Get("pool")}
	if len(q.Text) > queryMax {
		q.Text = q.Text[:queryMax]
	}
	q.Page, _ = strconv.Atoi(v.Get("page"))
	q.Page = max(1, q.Page)
	return q
}

// URL returns the link to a page of the query's results.
func (q Query) URL(page int) string {
	v := url.Values{}
	if q.Text != "" {
		v.Set("q", q.Text)
	}
	if q.Pool != "" {
		v.Set("pool", q.Pool)
	}
	if page > 1 {
		v.Set("page", strconv.Itoa(page))
	}
	if len(v) == 0 {
		return "/"
	}
	return "/?" + v.Encode()
}

// Search returns the query string for the stream's URL.
func (q Query) Search() string { return strings.TrimPrefix(q.URL(q.Page), "/") }

// Page is the input of the template in assets/page.html, which refers to its fields and methods by name.
type Page struct {
	Site, Node, Version string
	Assets              string // version of the files that the page loads
	Headline            Headline
	Concerns            []Concern
	MoreConcerns        int
	Figures             []Figure
	Lag                 *Chart
	Nodes               []NodeRow
	Query               Query
	Pools               []string
	Rows                []DirectoryRow
	Directories         string // how many of how many are shown
	Older, Newer        string // links to the next and the previous page; empty for none
	Peers               []PeerRow
	Events              []EventRow
	Updated             Timestamp
}

// Level is the severity of an item. It is also a CSS class name.
type Level string

// The levels. Each has its own shape and word, so that the page does not rely on colour.
const (
	Good    Level = "good"
	Notice  Level = "notice"
	Warning Level = "warning"
	Alarm   Level = "alarm"
	Unknown Level = "unknown"
	Plain   Level = "plain" // purely informational
)

// Headline is the one-sentence summary of the site.
type Headline struct {
	Level       Level
	Title, More string
}

// Concern is one thing that needs attention.
type Concern struct {
	Level         Level
	What, Message string
	Do            []string // alternative commands
	Since         Timestamp
}

// Timestamp is a time and its age.
type Timestamp struct {
	At  time.Time
	Age string
}

// Known reports whether the time is set.
func (m Timestamp) Known() bool { return !m.At.IsZero() && m.At.Unix() != 0 }

// Stamp returns the time in RFC 3339 format.
func (m Timestamp) Stamp() string { return m.At.UTC().Format(time.RFC3339) }

// Clock returns the time of day in UTC.
func (m Timestamp) Clock() string { return m.At.UTC().Format("15:04:05") }

// Figure is a key number of the site.
type Figure struct{ Name, Value, More string }

// NodeRow is a node.
type NodeRow struct {
	Node, Services string
	Directories    string
	Level          Level
	State          string
	Since          Timestamp
}

// DirectoryRow is a directory.
type DirectoryRow struct {
	Name, Role, State, Primary, Node string
	Remark                           string // on the replicas of a primary
	Level                            Level
	Lag, Backlog                     string
	Chart                            *Chart
	Journal                          string
	JournalPercent                   int // of its limit; 0 to 100
}

// PeerRow is a site that shares a pool.
type PeerRow struct{ Site, Pool, Direction string }

// EventRow is a lifecycle event.
type EventRow struct {
	When                     Timestamp
	Level                    Level
	What, Of, Detail, AtNode string
}

func timestamp(at, now time.Time) Timestamp { return Timestamp{at, age(now.Sub(at))} }

// Page builds the page for a query.
func (s *State) Page(q Query, now time.Time) Page {
	p := Page{Query: q, Headline: s.headline(now)}
	p.Events = s.eventRows(now)
	if s.last == nil {
		return p
	}
	p.Site, p.Updated = s.last.Map.Site.Name, timestamp(s.last.At, now)
	concerns := s.concerns(now)
	p.Concerns = concerns[:min(len(concerns), concernsMax)]
	p.MoreConcerns = len(concerns) - len(p.Concerns)
	p.Figures, p.Lag = s.figures(), s.worst.chart(lagFullScale)
	p.Nodes = s.nodes(now)
	for _, pool := range s.last.Map.Pools {
		p.Pools = append(p.Pools, pool.Pool)
	}
	s.fillRows(&p)
	for _, peer := range s.last.Map.Peers[:min(len(s.last.Map.Peers), peersShown)] {
		p.Peers = append(p.Peers, PeerRow{peer.Site, peer.Pool, string(peer.Direction)})
	}
	return p
}

// headline returns the summary at the top of the page.
func (s *State) headline(now time.Time) Headline {
	switch {
	case s.last == nil:
		return Headline{Unknown, "Not known yet", "The site has not answered: " + s.failure}
	case !s.failed.IsZero():
		return Headline{
			Unknown, "The site does not answer",
			"Since " + timestamp(s.failed, now).Clock() + " UTC, " + age(now.Sub(s.failed)) + " ago: " + s.failure +
				". Showing data from " + timestamp(s.last.At, now).Clock() + " UTC.",
		}
	}
	all := s.concerns(now)
	n := len(s.rows)
	if len(all) == 0 {
		if n == 0 {
			return Headline{Good, "Nothing to guard yet", "There is no directory: tidemark image create POOL/DIR/IMAGE --size SIZE"}
		}
		if unprotected := s.countUnprotected(); unprotected > 0 {
			return Headline{Notice, "Nothing needs attention", plural(unprotected, "directory is", "directories are") + " unprotected: not mirrored, paused or still being copied."}
		}
		return Headline{Good, "Everything is safe", plural(n, "directory is", "directories are") + " served, and replicas keep up."}
	}
	worst := all[0].Level
	return Headline{
		worst, plural(len(all), "thing needs", "things need") + " attention",
		"Of " + plural(n, "directory", "directories") + ", " + plural(s.countUnhealthy(), "is", "are") + " affected.",
	}
}

// countUnprotected counts the directories that have no known replica and are not replaying, such as primaries in an
// unmirrored pool, and replicas that are paused or still syncing.
func (s *State) countUnprotected() (n int) {
	for _, r := range s.rows {
		if len(r.Replicas) == 0 && r.State != overview.Replaying {
			n++
		}
	}
	return n
}

func (s *State) countUnhealthy() int {
	n := 0
	for _, r := range s.rows {
		if r.rank == healthy {
			break // healthy rows come last
		}
		n++
	}
	return n
}

func levelOf(r overview.Rank) Level {
	switch r {
	case overview.Grave, overview.Broken:
		return Alarm
	case overview.Lagging, overview.Undelivered:
		return Warning
	default:
		return Notice
	}
}

// concerns lists what needs attention, the worst first.
func (s *State) concerns(now time.Time) []Concern {
	type ranked struct {
		overview.Rank
		Concern
	}
	var all []ranked
	added := map[overview.Warning]bool{} // several directories may raise the same warning
	add := func(w overview.Warning, since time.Time) {
		if added[w] {
			return
		}
		added[w] = true
		all = append(all, ranked{w.Rank, Concern{levelOf(w.Rank), w.What, w.Message, choices(hints.WithSite(s.last.URL, w.Do)), timestamp(since, now)}})
	}
	for at, since := range s.silent {
		if now.Sub(since) < overview.SilenceRetention {
			add(overview.FellSilent(at.Node, at.Service), since)
		}
	}
	survey := overview.Survey{At: s.last.At, Map: s.last.Map, Rows: s.last.Lines, Reports: s.last.Reports, Details: s.last.Details}
	for _, w := range survey.Warnings() {
		add(w, s.since[w.Directory])
	}
	slices.SortStableFunc(all, func(a, b ranked) int {
		return cmp.Or(cmp.Compare(a.Rank, b.Rank), strings.Compare(a.What, b.What), strings.Compare(a.Message, b.Message))
	})
	out := make([]Concern, len(all))
	for i, r := range all {
		out[i] = r.Concern
	}
	return out
}

// choices splits a hint into its alternative commands.
func choices(do string) []string {
	if do == "" {
		return nil
	}
	return strings.Split(do, overview.Or)
}

// figures returns the key numbers of the whole site.
func (s *State) figures() []Figure {
	primaries, worst, backlog := 0, 0.0, uint64(0)
	laggard := ""
	for _, r := range s.rows {
		if r.Role == events.Master {
			primaries++
		}
		lag := r.lag()
		backlog += lag.Bytes
		if lag.Seconds > worst {
			worst, laggard = lag.Seconds, r.Directory
		}
	}
	nodes := map[string]bool{}
	for _, i := range s.last.Map.Site.Instances {
		nodes[i.Node] = true
	}
	sites := map[string]bool{}
	for _, p := range s.last.Map.Peers {
		sites[p.Site] = true
	}
	return []Figure{
		{"Directories", count(len(s.rows)), count(primaries) + " primary, " + count(len(s.rows)-primaries) + " replica"},
		{"Worst lag", shortSeconds(worst), cmp.Or(laggard, "nothing lags")},
		{"Backlog", overview.Size(backlog), "not at the replicas yet"},
		{"Nodes alive", count(len(nodes)), plural(len(s.silent), "service is silent", "services are silent")},
		{"Peer sites", count(len(sites)), plural(len(s.last.Map.Pools), "pool", "pools")},
	}
}

// nodes lists the silent nodes and then the live ones, by name.
func (s *State) nodes(now time.Time) []NodeRow {
	held, alive := map[string]int{}, map[string][]string{}
	since := map[string]time.Time{}
	for _, r := range s.rows {
		held[r.Node]++
	}
	for _, i := range s.last.Map.Site.Instances {
		alive[i.Node] = append(alive[i.Node], i.Service)
		if at := i.Since.Time(); since[i.Node].IsZero() || at.Before(since[i.Node]) {
			since[i.Node] = at
		}
	}
	var rows []NodeRow
	for at, from := range s.silent {
		if now.Sub(from) < overview.SilenceRetention {
			rows = append(rows, NodeRow{at.Node, at.Service, count(held[at.Node]), Alarm, "silent", timestamp(from, now)})
		}
	}
	for node, services := range alive {
		slices.Sort(services)
		rows = append(rows, NodeRow{node, strings.Join(services, ", "), count(held[node]), Good, "alive", timestamp(since[node], now)})
	}
	slices.SortFunc(rows, func(a, b NodeRow) int {
		return cmp.Or(strings.Compare(string(a.Level), string(b.Level)), strings.Compare(a.Node, b.Node), strings.Compare(a.Services, b.Services))
	})
	return rows[:min(len(rows), nodesShown)]
}

// fillRows fills in the page's rows that match the query, and its pagination.
func (s *State) fillRows(p *Page) {
	q, text := p.Query, strings.ToLower(p.Query.Text)
	var found []row
	for _, r := range s.rows {
		if (q.Pool == "" || r.Pool() == q.Pool) && (text == "" || strings.Contains(strings.ToLower(r.Directory), text)) {
			found = append(found, r)
		}
	}
	pages := max(1, (len(found)+rowsMax-1)/rowsMax)
	page := max(1, min(q.Page, pages))
	from := (page - 1) * rowsMax
	for _, r := range found[from:min(from+rowsMax, len(found))] {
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

func (s *State) directoryRow(r row) DirectoryRow {
	d := DirectoryRow{
		Name: r.Directory, Role: overview.RoleName(r.Role), State: words(r.ShownState()), Primary: r.Primary, Node: r.Node, Level: Good,
		Lag: shortSeconds(r.lag().Seconds), Backlog: overview.Size(r.lag().Bytes), Journal: overview.Size(r.Bytes),
	}
	if len(r.Replicas) > 0 {
		d.Remark = r.ReplicaRemark()
	}
	if r.Role == events.Master && len(r.Replicas) == 0 {
		d.Lag, d.Backlog = "–", "no replica"
	} else if lagSamples := s.lags[r.Directory]; lagSamples != nil {
		d.Chart = lagSamples.chart(lagFullScale)
	}
	if r.rank != healthy {
		d.Level = levelOf(r.rank)
	}
	if r.BytesLimit > 0 {
		d.JournalPercent = int(min(100, r.Bytes*100/r.BytesLimit))
	}
	return d
}

func (s *State) eventRows(now time.Time) []EventRow {
	var rows []EventRow
	for _, f := range s.recent[:min(len(s.recent), eventsShown)] {
		of := events.DirectoryName{Pool: f.Pool, Path: f.Path}.String()
		if f.Pool == "" {
			of = ""
		}
		rows = append(rows, EventRow{timestamp(f.At.Time(), now), eventLevel(f.What), words(string(f.What)), of, detailOf(f), f.Node})
	}
	return rows
}

// detailOf returns an event's detail with the role names that operators see. The event itself uses master and slave,
// because programs read it too.
func detailOf(f events.LifecycleNoted) string {
	for _, role := range []events.Role{events.Master, events.Slave} {
		if rest, ok := strings.CutPrefix(f.Detail, "as "+string(role)); ok {
			return "as " + overview.RoleName(role) + rest
		}
	}
	return f.Detail
}

// eventLevel returns the severity of a lifecycle event.
func eventLevel(what events.Lifecycle) Level {
	switch what {
	case events.Diverged, events.Failed, events.LostTail, events.VerifyMismatched, events.JournalFull, events.ImageAside, events.ReadFailed,
		events.SynchronousWaiting, events.SynchronousDegraded:
		return Alarm
	case events.Disconnected, events.Duplicated, events.RPOExceeded, events.Stalled, events.Lagging, events.Fenced, events.InstanceLost, events.InstanceDuplicated, events.JournalFilling, events.Unassigned,
		events.JobHitError, events.HistoryFilling, events.Evicted, events.WritesKept:
		return Warning
	case events.Promoted, events.Demoted, events.JournalReset, events.LocalDropped, events.ResyncStarted, events.ResyncAsked, events.JobReady, events.Recovering:
		return Notice
	default:
		return Plain
	}
}

// count formats a number with commas between thousands.
func count(n int) string {
	digits := strconv.Itoa(n)
	for i := len(digits) - 3; i > 0 && digits[i-1] != '-'; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

// plural formats a number with its noun.
func plural(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return count(n) + " " + many
}

// shortSeconds formats a duration in seconds compactly.
func shortSeconds(s float64) string {
	switch d := time.Duration(s * float64(time.Second)); {
	case s < 0.05:
		return "0 s"
	case s < 10:
		return strconv.FormatFloat(s, 'f', 1, 64) + " s"
	default:
		return age(d)
	}
}

// age formats a duration in seconds or, from a minute on, in its two largest units.
func age(d time.Duration) string {
	d = max(0, d).Round(time.Second)
	switch {
	case d < time.Minute:
		return strconv.Itoa(int(d/time.Second)) + " s"
	case d < time.Hour:
		return twoUnits(int(d/time.Minute), "min", int(d%time.Minute/time.Second), "s")
	case d < 24*time.Hour:
		return twoUnits(int(d/time.Hour), "h", int(d%time.Hour/time.Minute), "min")
	}
	return twoUnits(int(d/(24*time.Hour)), "d", int(d%(24*time.Hour)/time.Hour), "h")
}

func twoUnits(n int, unit string, rest int, restUnit string) string {
	s := strconv.Itoa(n) + " " + unit
	if rest > 0 {
		s += " " + strconv.Itoa(rest) + " " + restUnit
	}
	return s
}

// words turns a name in snake case into words.
func words(s string) string { return strings.ReplaceAll(s, "_", " ") }
