package dashboard

import (
	"strings"
	"testing"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
)

func guestOf(domain, host string, stopped bool) func(*api.Status) {
	return func(s *api.Status) {
		s.Guest.GuestHolder = api.GuestHolder{Domain: domain, Host: host}
		s.Guest.Reports = []api.GuestReport{{GuestHolder: s.Guest.GuestHolder, RunningSeconds: 60, Stopped: stopped}}
	}
}

func TestUnprotectedDomainComesFirstAndIsNotCalledSafe(t *testing.T) {
	s := NewState(noon())
	now := snapshot(at(0), replica("vms/db", saved, guestOf("db", "west", false)), replica("vms/web", owned, followed, saved, guestOf("web", "east", true)))
	now.Reports.Hypervisors = []api.Hypervisor{{Host: "west", Unprotected: []string{"stray"}}}
	s.ApplySnapshot(now)

	p := s.Page(Query{}, at(0))
	if p.Headline.More != "1 domain is not protected: stray at west." {
		t.Errorf("%+v", p.Headline)
	}
	got := lists.Map(p.Guests.Rows, func(row TableRow) string {
		return strings.Join(lists.Map(row.Cells[:4], func(c Cell) string { return c.Text }), " ")
	})
	if want := "stray west - no, web east off yes, db west running yes"; strings.Join(got, ", ") != want {
		t.Errorf("the guests are %q, want %s", got, want)
	}
}

func TestFailoverIsOfferedWithItsPlan(t *testing.T) {
	s := &State{last: new(snapshot(at(0)))}
	s.last.PlanFile = func(scope string) string { return "/plans/" + scope + ".toml" }
	if got := s.withSite(prose.Read("tidemark failover vms --force")); !strings.Contains(got, "failover --plan /plans/vms.toml") {
		t.Error(got)
	}
}
