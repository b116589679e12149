package dashboard

import (
	"context"
	"fmt"
	"html"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/condition"
)

// A directory's page has the warnings that concern it, and their commands affect no other directory.
func TestConcernsOfADirectory(t *testing.T) {
	s := NewState(noon())
	heard := withSilentNode(snapshot(at(0), replica("vms/a", primaryUnheard), replica("vms/b", primaryUnheard), replica("vms/c", failing), replica("vms/d")))
	s.ApplySnapshot(heard)
	heard.At = at(30)
	s.ApplySnapshot(heard)
	all := s.DirectoryPage("vms/a", at(30)).Concerns
	if len(all) != 1 || !strings.HasSuffix(all[0].Do[1].Command, "failover --force vms/a") || strings.Contains(fmt.Sprint(all), "vms/b") || all[0].Since.Age != "30 s" {
		t.Errorf("a stalled directory: %+v", all)
	}
	if p := s.DirectoryPage("vms/d", at(30)); p.Concerns != nil || p.Headline.Level != Good {
		t.Errorf("a healthy directory: %+v, %+v", p.Headline, p.Concerns)
	}
	heard.Map.Site.NoQuorum = true
	s.ApplySnapshot(heard)
	if got := conditionsOf(s.DirectoryPage("vms/d", at(30)).Frame); !slices.Equal(got, []condition.Name{condition.QuorumLost}) {
		t.Errorf("without a quorum: %s", got)
	}
}

func TestCopies(t *testing.T) {
	primary := replica("vms/a", replicaAtWest(api.ReplicaSilent, 90), func(s *api.Status) {
		s.Position.Position, s.Followers = 1<<32|9, []api.Follower{{ID: "west.w1", Position: 1<<32 | 7}}
	})
	primary.Cluster = &api.Cluster{Masters: 2, Outcome: events.OutcomeAgreed, Nodes: []api.Member{
		{Node: "n1", Role: events.Master, State: api.MemberHealthy}, {Node: "n2", Role: events.Master, State: api.MemberFaulty, Error: "no disk"},
	}}
	s := NewState(noon())
	s.ApplySnapshot(snapshot(at(0), primary, replica("vms/b", primaryUnheard)))
	expectLines(t, s.DirectoryPage("vms/a", at(0)).Copies,
		"node n1 primary, this site | good ready | 1.9 | –",
		"node n2 standby, master | alarm faulty no disk | – | –",
		"site west replica, node w1 | alarm unheard for 1 min 30 s | 1.7 | 1 min 30 s")
	expectLines(t, s.DirectoryPage("vms/b", at(0)).Copies,
		"site west primary | alarm unheard for 1 min 10 s | – | –",
		"node n1 replica, this site | alarm stalled | – | 1 min 10 s")
}

// Each row's link leads to its directory, whatever the name is.
func TestDirectoryRoutes(t *testing.T) {
	s := newService(t)
	h := s.Handler()
	if w := get(t, h, "/directory?name=vms/a"); w.Code != http.StatusServiceUnavailable {
		t.Errorf("before the site has answered: %d", w.Code)
	}
	names := []string{"vms/", `vms/<img src=x onerror=alert(1)>"'`, "vms/a&name=b#c?d%2F+e\\", "vms/größe"}
	heard := snapshot(time.Now())
	for _, name := range names {
		heard.Rows = append(heard.Rows, replica(name)) // unreported, so that no host is asked
	}
	s.change(func(state *State) { state.ApplySnapshot(heard) })
	links := regexp.MustCompile(`<th scope="row"><a href="([^"]*)"`).FindAllStringSubmatch(get(t, h, "/").Body.String(), -1)
	if len(links) != len(names) {
		t.Fatalf("links %q", links)
	}
	for i, link := range links {
		w := get(t, h, html.UnescapeString(link[1]))
		if body := w.Body.String(); w.Code != http.StatusOK || strings.Contains(body, "<img") || w.Header().Get("Content-Security-Policy") != contentPolicy ||
			!strings.Contains(html.UnescapeString(body), "<h1>"+names[i]+"</h1>") {
			t.Errorf("%s: %d\n%s", link[1], w.Code, body)
		}
	}
	for _, name := range []string{"vms/other", "vms/../x", "%3Cscript%3E%00%ff", strings.Repeat("x", 20_000)} {
		w := get(t, h, "/directory?name="+name)
		if body := w.Body.String(); w.Code != http.StatusNotFound || !strings.Contains(body, notFound) || strings.Contains(body, "<script>") || len(body) > 8<<10 {
			t.Errorf("%.20s: %d, %d bytes", name, w.Code, len(body))
		}
	}
	if w := get(t, h, "/directory"); w.Code != http.StatusFound {
		t.Errorf("without a name: %d", w.Code)
	}
}

// However many pages are loaded, a directory has one fetch at a time and few directories are retained.
func TestDetailsCache(t *testing.T) {
	c := detailsCache{}
	if !c.use("a", at(0)) || c.use("a", at(9)) {
		t.Error("not exactly one of two pages begins a fetch")
	}
	c.store("a", details{}, "", at(10), time.Second)
	if c.use("a", at(29)) || !c.use("a", at(30)) {
		t.Error("a fetch of one second is not repeated after twenty")
	}
	begun := 1
	for i := range 10_000 {
		if c.use(events.DirectoryID(fmt.Sprint(i)), at(31)) {
			begun++
		}
	}
	if begun != detailsMax || len(c) != detailsMax {
		t.Errorf("%d fetches are pending, %d directories retained", begun, len(c))
	}
	c.store("0", details{}, "", at(32), 0)
	c.store("a", details{}, "", at(32), 0)
	if !c.use("b", at(33)) || c["a"] != nil || c["0"] == nil {
		t.Error("the least recently used directory does not make room")
	}
}

// A host with 10,000 images is asked once for many pages, which stay small, and keep its answer when it fails.
func TestDetailsOfALargeDirectory(t *testing.T) {
	tier.Medium(t)
	const id = "vms-a"
	site := sitetest.Start(t, "east")
	var mu sync.Mutex
	asked, failure := 0, error(nil)
	stop, err := rpc.Serve(t.Context(), site.Bus.Conn(), site.Log,
		api.ImageList.Handle(id, func(context.Context, api.Nothing) (all []api.Image, _ error) {
			mu.Lock()
			defer mu.Unlock()
			asked++
			for i := range 10_000 {
				all = append(all, api.Image{Image: fmt.Sprintf("disk%04d", i), Size: 1 << 30})
			}
			return append(all, api.Image{Image: "x.conflict-1", ConflictOf: "x"}), failure
		}),
		api.SnapList.Handle(id, func(context.Context, api.ImageRequest) ([]api.Snapshot, error) {
			return []api.Snapshot{
				{Image: "disk0000", Snapshot: "base", Position: 1<<32 | 3, Protected: true, Children: 1},
				{Image: "disk0000", Snapshot: "nightly", Position: 1<<32 | 5, UsedBytes: 1024},
				{Image: "disk0001", Snapshot: "nightly", Position: 1<<32 | 5, UsedBytes: 1024},
			}, nil
		}),
		api.ClientList.Handle(id, func(context.Context, api.Nothing) ([]api.KnownClient, error) {
			return []api.KnownClient{{Name: "kvm1", State: api.ClientConnected, Open: []api.OpenImage{{Image: "disk0000"}}}}, nil
		})) // it serves neither jobs nor history
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(stop)
	s, primary := newService(t), replica("vms/a", owned)
	s.deps.Bus, primary.ID = site.Bus, id
	s.change(func(state *State) { state.ApplySnapshot(snapshot(time.Now(), primary)) })
	fetch := func() DirectoryPage {
		for range 50 {
			s.requestDetails("vms/a")
		}
		if len(s.wanted) != 1 {
			t.Fatalf("%d fetches are queued", len(s.wanted))
		}
		s.fetch(t.Context(), <-s.wanted)
		return s.currentDirectory("vms/a")
	}

	p := fetch()
	expectLines(t, p.Snapshots, "nightly 2 images | – | 1.5 | 2 KiB", "base disk0000, protected, 1 clone | – | 1.3 | 0 B")
	p.Images.Rows = p.Images.Rows[:2]
	expectLines(t, p.Images, "x.conflict-1 | warning conflict image of x | 0 B | 0 B | 0 | –", "disk0000 | good writable | 1 GiB | 0 B | 0 | kvm1")
	if page, err := s.renderer.render("directory", s.currentDirectory("vms/a")); err != nil || len(page) > 100<<10 || !strings.Contains(string(page), "and 9,901 more") || p.Outdated != "" {
		t.Errorf("%d bytes, outdated %q: %v", len(page), p.Outdated, err)
	}

	mu.Lock()
	failure = fault.New(fault.NotReady, "it is closing")
	mu.Unlock()
	s.state.details[id].due = time.Time{}
	if p := fetch(); len(p.Images.Rows) != imagesShown || !strings.Contains(p.Outdated, " ago: it is closing") {
		t.Errorf("after a failure: %d images, %q", len(p.Images.Rows), p.Outdated)
	}
	mu.Lock()
	defer mu.Unlock()
	if asked != 2 {
		t.Errorf("the host was asked %d times", asked)
	}
}

func TestHistoryAndMarks(t *testing.T) {
	s := NewState(noon())
	s.ApplySnapshot(snapshot(at(0), replica("vms/a")))
	if p := s.DirectoryPage("vms/a", at(0)); p.Images.Empty != "Not known yet." || p.History.Note != "" {
		t.Errorf("before the host has answered: %q, %q", p.Images.Empty, p.History.Note)
	}
	s.useDetails("vms/a", at(0))
	s.details.store("vms/a", details{
		history: api.RetainedHistory{KeepSeconds: 3600, Reaches: &api.ResolvedPoint{Time: instant(-600)}},
		marks:   partOf([]api.NamedPoint{{Name: "upgrade", Time: instant(-60), Position: 1<<32 | 4}}, marksShown),
	}, "", at(0), 0)
	s.ApplyFailure(at(5), "no policy service answers")
	p := s.DirectoryPage("vms/a", at(20))
	expectLines(t, p.History, "upgrade | 11:59:00 | 1.4")
	if p.History.Note != "keeps 1 h, reaches back to 11:50:00" || !strings.Contains(p.Outdated, "12:00:00 UTC, 20 s ago") {
		t.Errorf("%q, %q", p.History.Note, p.Outdated)
	}
	if _, due := s.useDetails("vms/a", at(20)); due {
		t.Error("a silent site is asked for details")
	}
}
