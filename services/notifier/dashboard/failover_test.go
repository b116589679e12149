package dashboard

import (
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestPageAfterAForcedFailover(t *testing.T) {
	forced := func(s *api.Status) { s.Mirrored, s.Replaces = true, &api.Replacement{Site: "west"} }
	broken := func(s *api.Status) { s.State, s.Error = "failed", "see `tidemark df <b>`" }
	s := NewState(noon())
	s.ApplySnapshot(snapshot(at(0), replica("vms/a")))
	s.ApplyListings("vms", []api.PeerListing{{Directories: []api.PeerDirectory{{Name: "vms/a", Role: events.Master}}}}, nil, at(0))
	s.ApplySnapshot(snapshot(at(600), replica("vms/a", owned, forced), replica("vms/b", owned, forced), replica("vms/c", owned, forced, broken)))

	p := s.Page(Query{Pool: "vms"}, at(600))
	if p.Headline.Level != Alarm || !strings.HasPrefix(p.Headline.More, "Guests are served by 2 of the 3 primaries here.") {
		t.Errorf("%+v", p.Headline)
	}
	for i, want := range []Level{Alarm, Warning, Warning} {
		if p.Rows[i].Level != want {
			t.Errorf("%+v, want %s", p.Rows[i], want)
		}
	}
	if side := p.PoolRows[0].Sides[1]; side.Holds != "had 3 replaced primaries" {
		t.Errorf("%+v", side)
	}
	r, err := newRenderer()
	if err != nil {
		t.Fatal(err)
	}
	html, err := r.render("page", p)
	if err != nil || strings.Contains(string(html), "`") || !strings.Contains(string(html), `<code class="inline">tidemark df &lt;b&gt;</code>`) {
		t.Errorf("%v: %s", err, html)
	}
}

func TestUnknownCoverageIsNotCountedAsCovered(t *testing.T) {
	r := coverageRisk("Backups", "", "no backup", api.Coverage{None: 3, Unknown: 25})
	if r.Loss != "Up to 28 of 28" || r.More != "no backup for 3; not known for 25" {
		t.Errorf("%+v", r)
	}
}
