package guests

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func report(host string, epoch uint32, left api.Departure) api.GuestReport {
	return api.GuestReport{Machine: host, UUID: "u", Domain: "web", Host: host, Token: host, Epoch: epoch, Left: left}
}

func TestThePermittedHostSpeaksForAGuest(t *testing.T) {
	namesake := report("west", 9, api.Undefined)
	namesake.UUID = "other"
	onFiles := report("east", 1, "")
	onFiles.Unprotected = "vda"
	migrated := report("west", 2, api.Redefined)
	migrated.RunningSeconds, namesake.RunningSeconds = 1, 1
	for name, c := range map[string]struct {
		stored, heard api.GuestReport
		want          api.Departure
	}{
		"before a sync":         {report("east", 1, ""), report("east", 1, api.Redefined), api.Redefined},
		"nothing stored":        {api.GuestReport{}, report("east", 1, api.Undefined), api.Undefined},
		"still on old files":    {report("east", 1, api.Redefined), onFiles, api.Redefined},
		"put back":              {report("east", 1, api.Redefined), report("east", 1, ""), ""},
		"migrated":              {report("east", 1, ""), migrated, api.Redefined},
		"its side was given up": {report("east", 1, ""), report("west", 2, api.Undefined), ""},
		"at a former host":      {report("west", 2, ""), report("east", 1, api.Undefined), ""},
		"only stored":           {report("west", 2, api.Undefined), report("east", 1, ""), api.Undefined},
		"without a permit":      {api.GuestReport{}, report("east", 0, api.Redefined), ""},
		"an earlier guest":      {report("east", 1, ""), namesake, ""},
	} {
		var r Reports
		r.Hear(c.heard, time.Now())
		if got := r.Status(Stored{GuestHolder: c.stored.GuestHolder}, events.Slave, time.Now()).Left; got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

func TestSilenceReplacesAReport(t *testing.T) {
	var r Reports
	now, east := time.Now(), report("east", 1, "")
	stored := Stored{GuestHolder: east.GuestHolder}
	expect := func(when string, role events.Role, unwatched bool, reports int) {
		t.Helper()
		if s := r.Status(stored, role, now); s.Unwatched != unwatched || len(s.Reports) != reports {
			t.Errorf("%s: %+v", when, s)
		}
		now = now.Add(lifetime + time.Second)
	}
	expect("at the start", events.Master, false, 0)
	expect("never heard", events.Master, true, 0)
	r.Hear(east, now)
	expect("heard", events.Master, false, 1)
	expect("silent", events.Master, true, 0)
	expect("at a replica", events.Slave, false, 0)
	stored.Host = ""
	expect("retired", events.Master, false, 0)
	expect("long retired", events.Master, false, 0)
}

func TestRunningTwice(t *testing.T) {
	for name, c := range map[string]struct {
		eastAge, eastRuns, westRuns float64
		want                        int
	}{
		"both run":                    {5, 100, 900, 2},
		"east is off":                 {0, 0, 900, 0},
		"east died before west began": {40, 900, 30, 0},
		"a migration":                 {0, 900, 2, 0},
	} {
		var r, third Reports
		now, east, west := time.Now(), report("east", 1, ""), report("west", 2, "")
		east.AgeSeconds, east.RunningSeconds, west.RunningSeconds = c.eastAge, c.eastRuns, c.westRuns
		r.Hear(west, now)
		r.Relay(api.GuestStatus{Reports: []api.GuestReport{east}}, now)
		s := r.Status(Stored{}, events.Master, now)
		if len(s.Twice) != c.want {
			t.Errorf("%s: %+v", name, s.Twice)
		}
		third.Relay(s, now)
		if got := third.Status(Stored{}, events.Master, now).Reports; len(got) != 1 {
			t.Errorf("%s: a report is relayed twice: %+v", name, got)
		}
	}
}

func TestACloneHasNoGuest(t *testing.T) {
	metadata := map[string]string{api.KeyUnprotectedDisks: "vms/a: vdb"}
	for _, c := range []struct {
		pool, path string
		role       events.Role
		want       string
	}{{"vms", "/a", events.Master, "vdb"}, {"copies", "/a", events.Slave, "vdb"}, {"lab", "/a", events.Master, ""}, {"vms", "/b", events.Slave, ""}} {
		if got := StoredIn(metadata, events.DirectoryName{Pool: c.pool, Path: c.path}, c.role); got.Unprotected != c.want {
			t.Errorf("%+v: %+v", c, got)
		}
	}
}

func TestANameOffersNoCommand(t *testing.T) {
	for name, want := range map[string]string{"Bob's web": "Bob's web", "a: tidemark status": "u", "a`b": "u", "a\nb": "u"} {
		if got := plainHolder(api.GuestHolder{UUID: "u", Domain: name}).Domain; got != want {
			t.Errorf("%q is shown as %q", name, got)
		}
	}
}

func TestAHostIsOneWord(t *testing.T) {
	for name, want := range map[string]string{"kvm-1.example.org": "kvm-1.example.org", "a: true #": "a??true??"} {
		if got := plainHolder(api.GuestHolder{Host: name}).Host; got != want {
			t.Errorf("%q is shown as %q", name, got)
		}
	}
}
