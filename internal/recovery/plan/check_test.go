package plan

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestCheckFindsGuestsThatWouldNotComeBack(t *testing.T) {
	s := newWorld(t, "volumes = ['iso', 'scratch']").attach(new(survey))
	_, err := s.check(t.Context())
	expectError(t, err, "")
	s.ended = []string{"vms/ended"}
	for _, c := range []struct{ directory, primary, reason, problem, warning string }{
		{"vms/db", "east", "", "", ""},
		{"vms/new", "east", "", "would not come back", ""},
		{"vms/new", "east", "removed here", "under volumes", ""},
		{"vms/new", "", "removed here", "", ""},
		{"vms/scratch", "east", "removed here", "", "would not come back"},
		{"vms/ended", "", "", "", ""},
		{"vms/ended", "east", "", "would not come back", ""},
		{"", "east", "", "", "could not be asked"},
	} {
		var r Readiness
		s.checkMirrored(&r, api.AvailableDirectory{Directory: c.directory, Site: c.primary, RemovedHere: c.reason != ""})
		expectError(t, r.Err(), c.problem)
		expectError(t, sumUp(r.Warnings), c.warning)
	}
}

func TestDrillFindsWhatTheCheckFinds(t *testing.T) {
	for want, cause := range map[string]func(*survey){
		"":      func(*survey) {},
		"stale": func(s *survey) { s.member("vms/db").copy.age = time.Hour },
		"another history": func(s *survey) {
			s.member("vms/db").copy.status = api.Status{Role: events.Master, Replaced: &api.Replacement{}}
		},
		"stay at its host: vdb":   func(s *survey) { s.member("vms/db").copy.status.Guest.Unprotected = "vdb" },
		"injected":                func(s *survey) { s.member("vms/db").trials[s.hosts[0]] = trial{err: errInjected} },
		"only one domain named /": func(s *survey) { s.member("vms/db").trials = s.member("vms/web").trials },
	} {
		for _, action := range []Action{"", Drill} {
			s := newWorld(t, "volumes = 'iso'\nguests.db.start = false").attach(&survey{Action: action})
			_, err := s.check(t.Context())
			expectError(t, err, "")
			s.hosts = s.hosts[:1]
			cause(s)
			expectError(t, s.assess(true).Err(), want)
		}
	}
}

func TestDryRunOfAFailbackValidatesOrSaysThatItCannot(t *testing.T) {
	for noContext, want := range map[bool]string{false: "injected", true: "checked only when"} {
		w := newWorld(t, "volumes = 'iso'")
		w.noContext, w.errors["start db@west1"], w.errors["start db@west2"] = noContext, errInjected, errInjected
		m := NewMove(Config{Action: Failback}, w)
		w.attach(m.survey)
		_, r, err := m.Check(t.Context())
		expectError(t, err, "")
		expectError(t, sumUp(append(r.Problems, r.Warnings...)), want)
	}
}

func TestMoveNamesDisksThatWereOnlyReported(t *testing.T) {
	w := newWorld(t, "volumes = 'iso'")
	m := NewMove(Config{Action: Failover, Force: true}, w)
	w.attach(m.survey)
	_, _, err := m.Check(t.Context())
	expectError(t, err, "")
	m.member("vms/db").copy.status.Guest.Unprotected = "vdb"
	expectError(t, sumUp(m.assess(true).Warnings), "stay at its host: vdb")
}
