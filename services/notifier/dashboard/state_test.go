package dashboard

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// noon is when tests take place.
func noon() time.Time { return time.Date(2027, 1, 15, 12, 0, 0, 0, time.UTC) }

// replica is a directory that follows west and is well.
func replica(name string, change ...func(*api.Status)) overview.Row {
	s := api.Status{Node: "n1", Role: events.Slave, Primary: "west", State: "replaying", Bytes: 1 << 20, BytesLimit: 1 << 30}
	s.Contents = &api.Contents{Images: 2, Size: 3 << 30}
	for _, c := range change {
		c(&s)
	}
	return overview.RowOf(api.Directory{ID: events.DirectoryID(name), Name: name, Role: s.Role, Node: s.Node, State: overview.Mapped}, &s)
}

func failing(s *api.Status)   { s.State, s.Error = "error", "the disk is full" }
func lagging(s *api.Status)   { s.Lag = api.Lag{Entries: 7, Bytes: 3 << 20, Seconds: 42} }
func owned(s *api.Status)     { s.Role, s.State, s.Primary = events.Master, "ready", "east" }
func resyncing(s *api.Status) { s.State = "resync" }
func followed(s *api.Status) {
	s.Mirrored, s.Replicas = true, []api.Replica{{Site: "north", State: api.ReplicaFollowing, Lag: api.Lag{Bytes: 4096, Seconds: 1}}}
}
func at(s int) time.Time           { return noon().Add(time.Duration(s) * time.Second) }
func instant(s int) events.Instant { return events.InstantOf(at(s)) }

func snapshot(when time.Time, rows ...overview.Row) Snapshot {
	statuses := map[events.DirectoryID]api.ReportedStatus{}
	for _, r := range rows {
		statuses[r.ID] = api.ReportedStatus{Status: api.Status{Contents: &api.Contents{Images: 2, Size: 3 << 30}}}
	}
	return Snapshot{Survey: overview.Survey{
		At: when, Rows: rows, Reports: overview.Reports{Statuses: statuses},
		Map: overview.Map{
			Site:  api.Site{Name: "east", Instances: []api.Instance{{Node: "n1", Service: "replayer", Since: instant(-3600)}, {Node: "n1", Service: "journal", Since: instant(-3700)}}},
			Pools: []api.Pool{{Pool: "vms"}, {Pool: "web"}},
			Peers: []overview.PoolPeer{{Pool: "vms", Peer: api.Peer{Site: "west", Direction: events.ReceiveAndSend}}},
		},
	}}
}

// withSilentNode returns a snapshot in which the journal service of n2 has been silent since noon.
func withSilentNode(s Snapshot) Snapshot {
	s.Map.Site.Silent = []api.Instance{{Node: "n2", Service: "journal", Since: instant(0)}}
	return s
}

// What a person reads first says how bad the worst is, and how old what is shown is.
func TestHeadline(t *testing.T) {
	for name, c := range map[string]struct {
		happens func(*State)
		want    Headline
	}{
		"nothing was heard": {func(*State) {}, Headline{Unknown, "Not known yet", "The site has not answered: it was not asked yet"}},
		"no directory":      {func(s *State) { s.ApplySnapshot(snapshot(at(0))) }, Headline{Good, "Nothing to guard yet", "There is no directory: tidemark image create POOL/DIR/IMAGE --size SIZE"}},
		"all is well": {
			func(s *State) {
				s.ApplySnapshot(snapshot(at(0), replica("vms/a", saved), replica("vms/b", owned, followed, saved)))
			},
			Headline{Good, "Everything is safe", "Replicas keep up, and there are snapshots and backups."},
		},
		"a primary alone": {
			func(s *State) { s.ApplySnapshot(snapshot(at(0), replica("vms/b", owned))) },
			Headline{Notice, "Nothing needs attention", "1 directory is" + unprotectedText},
		},
		"a first sync": {
			func(s *State) {
				s.ApplySnapshot(snapshot(at(0), replica("vms/b", func(s *api.Status) { s.State = "syncing" })))
			},
			Headline{Notice, "1 thing needs attention", "Of 1 directory, 1 is affected."},
		},
		"mirrored, and nobody follows": {
			func(s *State) {
				s.ApplySnapshot(snapshot(at(0), replica("vms/b", owned, func(s *api.Status) { s.Mirrored = true })))
			},
			Headline{Warning, "1 thing needs attention", "Of 1 directory, 1 is affected."},
		},
		"the only replica is dead": {
			func(s *State) {
				dead := func(s *api.Status) { s.Replicas[0].State = api.ReplicaSilent }
				s.ApplySnapshot(snapshot(at(0), replica("vms/a", owned, followed, dead), replica("vms/b", owned, followed, dead)))
			},
			Headline{Alarm, "1 thing needs attention", "Guests are served by every primary here. Of 2 directories, 2 are affected."},
		},
		"lag": {
			func(s *State) { s.ApplySnapshot(snapshot(at(0), replica("vms/a", lagging), replica("vms/b"))) },
			Headline{Warning, "1 thing needs attention", "Of 2 directories, 1 is affected."},
		},
		"a resync": {
			func(s *State) { s.ApplySnapshot(snapshot(at(0), replica("vms/a", resyncing))) },
			Headline{Notice, "1 thing needs attention", "Of 1 directory, 1 is affected."},
		},
		"the worst counts": {
			func(s *State) {
				s.ApplySnapshot(snapshot(at(0), replica("vms/a", lagging), replica("vms/b", failing, lagging)))
			},
			Headline{Alarm, "2 things need attention", "Of 2 directories, 2 are affected."},
		},
		"the site is gone": {
			func(s *State) {
				s.ApplySnapshot(snapshot(at(0), replica("vms/a")))
				s.ApplyFailure(at(5), "no policy service answers")
				s.ApplyFailure(at(7), "there is no connection to NATS")
			},
			Headline{Unknown, "The site does not answer", "Since 12:00:05 UTC, 1 min 25 s ago: there is no connection to NATS. Showing data from 12:00:00 UTC."},
		},
		"and is back": {
			func(s *State) {
				s.ApplyFailure(at(5), "no policy service answers")
				s.ApplySnapshot(snapshot(at(6), replica("vms/a")))
			},
			Headline{Good, calm, "Replicas keep up. There is no snapshot, and no backup by this site."},
		},
		"a node fell silent": {
			func(s *State) {
				s.ApplySnapshot(withSilentNode(snapshot(at(0), replica("vms/a"))))
			},
			Headline{Alarm, "1 thing needs attention", "Of 1 directory, 0 are affected."},
		},
		"a webhook does not take its notes": {
			func(s *State) {
				heard := snapshot(at(0), replica("vms/a"))
				heard.Map.Webhooks = []api.Webhook{{Host: "hooks.example.com", Configured: true, Dead: 2}}
				s.ApplySnapshot(heard)
			},
			Headline{Warning, "1 thing needs attention", "Of 1 directory, 0 are affected."},
		},
		"the only replica is at the same site": {
			func(s *State) {
				s.ApplySnapshot(snapshot(at(0), replica("vms/b", owned, followed, func(s *api.Status) { s.Replicas[0].SameSite = true })))
			},
			Headline{Notice, "Nothing needs attention", "1 directory is" + unprotectedText},
		},
		"and a silent one is back": {
			func(s *State) {
				s.ApplySnapshot(withSilentNode(snapshot(at(0), replica("vms/a"))))
				s.ApplySnapshot(snapshot(at(2), replica("vms/a")))
			},
			Headline{Good, calm, "Replicas keep up. There is no snapshot, and no backup by this site."},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := NewState(noon())
			c.happens(s)
			if got := s.Page(Query{Page: 1}, at(90)).Headline; got != c.want {
				t.Errorf("%+v, want %+v", got, c.want)
			}
		})
	}
}

// Directories that need attention come first, with since when. A removed directory leaves no state.
func TestConcernsAndTheirAge(t *testing.T) {
	s := NewState(noon())
	s.ApplySnapshot(snapshot(at(0), replica("vms/a"), replica("vms/b", lagging)))
	s.ApplySnapshot(snapshot(at(60), replica("vms/a", failing), replica("vms/b", lagging), replica("vms/c")))
	p := s.Page(Query{Page: 1}, at(90))
	var told []string
	for _, c := range p.Concerns {
		told = append(told, fmt.Sprintf("%s %s %s: %s", c.Level, c.Since.Age, c.What, c.Message))
	}
	want := []string{"alarm 30 s vms/a: error: the disk is full", "warning 1 min 30 s vms/b: lagging: 42s behind its primary (7 entries, 3MiB)"}
	if !slices.Equal(told, want) {
		t.Errorf("concerns %q", told)
	}
	var names []string
	for _, r := range p.Rows {
		names = append(names, r.Name)
	}
	if got := strings.Join(names, " "); got != "vms/a vms/b vms/c" {
		t.Errorf("rows %s", got)
	}
	s.ApplySnapshot(snapshot(at(62), replica("vms/c")))
	if len(s.lags) != 1 || len(s.concerns) != 0 {
		t.Errorf("%d series and %d concerns of one directory that is well", len(s.lags), len(s.concerns))
	}
	s.ApplySnapshot(snapshot(at(64), replica("vms/c"), replica("vms/b", lagging)))
	if age := s.Page(Query{}, at(65)).Concerns[0].Since.Age; age != "1 s" {
		t.Errorf("a new directory of the same name lags for %s", age)
	}
}

// The lag's picture is of the last minutes, a sample each five seconds.
func TestCharts(t *testing.T) {
	s := NewState(noon())
	for i := range 3 * samplesMax {
		s.ApplySnapshot(snapshot(at(i), replica("vms/a", func(s *api.Status) { s.Lag.Seconds = float64(i % 50) })))
	}
	chart := s.Page(Query{Page: 1}, at(0)).Rows[0].Chart
	if chart == nil {
		t.Fatal("no chart")
	}
	if n := strings.Count(chart.Points, ","); n != 3*samplesMax/5 {
		t.Errorf("%d points", n)
	}
	if want := "lag over the last 5 min 55 s: at most 45 s, now 5 s"; chart.Label != want {
		t.Errorf("%q, want %q", chart.Label, want)
	}
	for i := range samplesMax {
		s.lags["vms/a"].add(float64(i))
	}
	if values := s.lags["vms/a"].values(); len(values) != samplesMax || values[0] != 0 || values[samplesMax-1] != samplesMax-1 {
		t.Errorf("the ring holds %v", values)
	}
	if new(series).chart(1) != nil {
		t.Error("a picture of nothing")
	}
}

func TestListing(t *testing.T) {
	s := NewState(noon())
	var lines []overview.Row
	for i := range 120 {
		lines = append(lines, replica(fmt.Sprintf("vms/d%03d", i)))
	}
	lines = append(lines, replica("web/x", failing))
	s.ApplySnapshot(snapshot(at(0), lines...))
	for name, c := range map[string]struct {
		query        string
		first, shown string
		rows         int
		newer, older string
	}{
		"the first page":  {"", "web/x", "1–50 of 121", 50, "", "/?page=2"},
		"the second page": {"page=2", "vms/d049", "51–100 of 121", 50, "/", "/?page=3"},
		"the last page":   {"page=3", "vms/d099", "101–121 of 121", 21, "/?page=2", ""},
		"too far":         {"page=99", "vms/d099", "101–121 of 121", 21, "/?page=2", ""},
		"nonsense":        {"page=-1&pool=&q=", "web/x", "1–50 of 121", 50, "", "/?page=2"},
		"a pool":          {"pool=web", "web/x", "1–1 of 1", 1, "", ""},
		"part of a name":  {"q=D11&pool=vms", "vms/d110", "1–10 of 10", 10, "", ""},
		"nothing":         {"q=%3Cscript%3E", "", "0–0 of 0", 0, "", ""},
	} {
		t.Run(name, func(t *testing.T) {
			values, err := url.ParseQuery(c.query)
			if err != nil {
				t.Fatal(err)
			}
			p := s.Page(ParseQuery(values), at(0))
			first := ""
			if len(p.Rows) > 0 {
				first = p.Rows[0].Name
			}
			if first != c.first || p.Directories != c.shown || len(p.Rows) != c.rows || p.Newer != c.newer || p.Older != c.older {
				t.Errorf("first %s, %q, %d rows, newer %q, older %q", first, p.Directories, len(p.Rows), p.Newer, p.Older)
			}
		})
	}
	if q := ParseQuery(url.Values{"q": {strings.Repeat("x", 1000)}}); len(q.Text) != queryMax {
		t.Errorf("a query of %d bytes", len(q.Text))
	}
	if q := ParseQuery(url.Values{"q": {strings.Repeat("€", 100)}}); q.Text != strings.Repeat("€", queryMax/3) {
		t.Errorf("a character was cut: %q", q.Text)
	}
}

func TestTexts(t *testing.T) {
	for want, got := range map[string]string{
		"0": count(0), "999": count(999), "1,000": count(1000), "-1,234,567": count(-1234567),
	} {
		if got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

// A look during which the process stood still does not keep the page from being brought up to date.
func TestRestAfterALook(t *testing.T) {
	for took, want := range map[time.Duration]time.Duration{
		0: pollInterval, time.Second: 20 * time.Second, 8 * time.Hour: watchedFactor * pollTimeout,
	} {
		if got := pollDelay(took, true); got != want {
			t.Errorf("after %s: %s, want %s", took, got, want)
		}
	}
	if seen, unseen := pollDelay(time.Second, true), pollDelay(time.Second, false); unseen <= seen {
		t.Errorf("a page that nobody sees rests for %s, another for %s", unseen, seen)
	}
}

// A page load without a stream makes a busy site be polled much sooner than when unwatched. A lifecycle event does not.
func TestALoadedPageShortensTheRest(t *testing.T) {
	for name, test := range map[string]struct {
		took time.Duration
		come func(*Service)
		want time.Duration
	}{
		"nobody":         {time.Second, func(*Service) {}, pollIntervalMax},
		"a page":         {time.Second, func(s *Service) { load(t, s) }, watchedFactor * time.Second},
		"a turn":         {time.Second, func(s *Service) { s.eventSeen <- struct{}{} }, pollIntervalMax},
		"a turn, small":  {0, func(s *Service) { s.eventSeen <- struct{}{} }, eventPollDelay},
		"a page, small":  {0, func(s *Service) { load(t, s) }, pollInterval},
		"a page, frozen": {8 * time.Hour, func(s *Service) { load(t, s) }, watchedFactor * pollTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, start := newService(t), time.Now()
				test.come(s)
				s.awaitNextPoll(t.Context(), test.took)
				if rest := time.Since(start); rest != test.want {
					t.Errorf("the site rests for %s, want %s", rest, test.want)
				}
			})
		})
	}
}

func load(t *testing.T, s *Service) {
	t.Helper()
	w := httptest.NewRecorder()
	s.servePage(w, httptest.NewRequest(http.MethodGet, "/", nil))
	if w.Code != http.StatusOK {
		t.Errorf("the page: %d", w.Code)
	}
}

func TestEventsNameRolesForPeople(t *testing.T) {
	s := NewState(noon())
	s.ApplyEvent(events.LifecycleNoted{Detail: "as slave, copy deleted"})
	if got := s.Page(Query{}, noon()).Events[0].Detail; got != "as replica, copy deleted" {
		t.Error(got)
	}
}

// A site that is asked seldom still shows ten minutes of lag, not as many samples.
func TestLagOfASiteThatIsAskedSeldom(t *testing.T) {
	s := NewState(noon())
	worstAfter := func(seconds int, change ...func(*api.Status)) float32 {
		s.ApplySnapshot(snapshot(at(seconds), replica("vms/a", change...)))
		return slices.Max(s.lags["vms/a"].values())
	}
	worstAfter(0, lagging)
	if got := worstAfter(300); got != 42 {
		t.Errorf("five minutes after a lag of 42 s, the worst is %v", got)
	}
	worstAfter(600)
	if got := worstAfter(900); got != 0 {
		t.Errorf("ten minutes after it was seen to be over, the worst is %v", got)
	}
	worstAfter(905, lagging)
	if got := worstAfter(4000); got != 0 {
		t.Errorf("after most of an hour without an answer, the worst is %v", got)
	}
}
