package drill

import (
	"bytes"
	"errors"
	"fmt"
	"image/color"
	"image/png"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"uuid"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/recovery/plan"
)

// says reports whether got has want, or both are empty.
func says(got, want string) bool { return strings.Contains(got, want) && (got == "") == (want == "") }

func TestOnlyAFlawlessDrillPasses(t *testing.T) {
	from := time.Now()
	for want, change := range map[string]func(*Report){
		"":                  func(*Report) {},
		"has no guest":      func(r *Report) { r.Guests = nil },
		"vms/a: silent":     func(r *Report) { r.Guests[0].State, r.Guests[0].Detail = plan.NotUp, "silent" },
		"vms/a: stale":      func(r *Report) { r.Guests[0].Problems = []prose.Text{"stale"} },
		"the guests took":   func(r *Report) { r.Recovery.TargetSeconds = 59 },
		"the data was":      func(r *Report) { r.DataAge.TargetSeconds = 4 },
		"a hook has failed": func(r *Report) { r.fail(errors.New("a hook has failed")) },
	} {
		r := Report{Guests: []Guest{{Result: plan.Result{Guest: "vms/a", State: plan.Up, UpAt: from.Add(time.Minute)}, Data: &Data{AgeSeconds: 5}}}}
		change(&r)
		r.conclude(from)
		if got := r.result(); got.Passed != (want == "") || !says(got.Detail, want) {
			t.Errorf("want %q: %+v", want, got)
		}
		if measured := r.Recovery.Seconds != nil; measured != (r.result().Up == 1) {
			t.Errorf("%q: the recovery time is measured: %v", want, measured)
		}
	}
}

func TestUncheckedGuestShowsInTheResultAndMeetsNoTarget(t *testing.T) {
	r := Report{Guests: []Guest{{Result: plan.Result{State: plan.Running}}}, Recovery: Measure{TargetSeconds: 60}}
	r.conclude(time.Now())
	page, err := r.HTML(func(text any) string { return fmt.Sprint(text) })
	if text := string(page); err != nil || !r.Passed || !says(text, "1 of 1 (1 without a check") || says(text, ">met<") || says(text, "Boot and check") {
		t.Fatalf("%v: %s", err, page)
	}
}

func TestRepeatedMoveMeetsNoTarget(t *testing.T) {
	cfg := plan.Config{Plan: &plan.Plan{Targets: plan.Targets{RecoveryTime: time.Minute}}}
	if r := OfMove(cfg, plan.Report{Guests: []plan.Result{{State: plan.Up, UpAt: time.Now()}}}, nil); !r.Passed || r.Recovery.Seconds != nil {
		t.Fatalf("%+v", r)
	}
}

func TestMoveToAChosenMomentCountsFromItAndHasNoTarget(t *testing.T) {
	cfg := plan.Config{Plan: &plan.Plan{Targets: plan.Targets{DataAge: time.Second}}, At: api.PointInTime{Time: events.Instant(time.Hour)}}
	r := OfMove(cfg, plan.Report{
		Began: cfg.At.Time.Time().Add(time.Minute), Guests: []plan.Result{{Guest: "a", State: plan.Up}}, RestoredTo: map[string]api.ResolvedPoint{"a": {Time: 1}},
	}, nil)
	if !r.Passed || *r.DataAge.Seconds != 60 || !says(r.Notes[0].String(), "does not apply") {
		t.Fatalf("%+v", r)
	}
}

func TestPartlyProtectedGuestFails(t *testing.T) {
	stored := record.Record{
		Phase: record.Protected, Disks: []record.Disk{{Target: "vda", Image: "vda"}, {Target: "vdb"}},
		Definition: `<domain><memory>1</memory><os><type>hvm</type></os><devices><disk><target dev='vda'/></disk><disk><target dev='vdb'/></disk>
			<disk><target dev='vdc'/></disk><disk device='cdrom'><target dev='sda'/></disk></devices></domain>`,
	}
	g := newCandidate(api.Directory{}, plan.Readiness{})
	if err := g.assessRecord(stored); err != nil || !says(g.Summary().String(), ": vdb, vdc;") {
		t.Errorf("%q, %v", g.Problems, err)
	}
	stored.Disks, stored.Skipped, g.Problems = stored.Disks[:1], []record.Skip{{Target: "vdb"}, {Target: "vdc"}}, nil
	if err := g.assessRecord(stored); err != nil || len(g.Problems) > 0 {
		t.Errorf("with skipped disks: %q, %v", g.Problems, err)
	}
	stored.Phase = record.Protecting
	if g.assessRecord(stored) == nil {
		t.Error("a guest whose disks are still moving in is accepted")
	}
}

func TestGuestNeedsEvidenceThatItBooted(t *testing.T) {
	for _, c := range []struct {
		plan        string
		agent       bool
		check, flaw string
	}{
		{"", true, "agent answers", ""},
		{"", false, "no check", "nothing shows"},
		{"drill.guests.a.agent = false", true, "no check", ""},
		{"guests.a.port = 22", true, "agent answers", ""},
		{"guests.a.port = 'localhost:22'", false, "port 22 is open", ""},
		{"guests.a = {port = 22, agent = false}", true, "port 22 is open", ""},
		{"guests.a.port = 22\ndrill.networks.lan = 'lab'", false, "no check", "nothing shows"},
	} {
		file := filepath.Join(t.TempDir(), "p.toml")
		os.WriteFile(file, []byte("scope = 'vms'\n"+c.plan), 0o600)
		p, err := plan.Read(file)
		if err != nil {
			t.Fatal(err)
		}
		g := newCandidate(api.Directory{Name: "vms/a"}, plan.Readiness{})
		g.definition = &definition.Definition{Agent: c.agent, Interfaces: []definition.Interface{{Network: definition.Network{Name: "lan"}}}}
		if got := g.chooseCheck(p).String(); !says(got, c.check) || !says(prose.Join(g.Problems, "").String(), c.flaw) {
			t.Errorf("%+v: %s; %q", c, got, g.Problems)
		}
	}
}

func TestPortCheckStaysInTheIsolatedNetwork(t *testing.T) {
	p := probe{networks: map[string]isolatedNetwork{"lan": {}}}
	for _, address := range []string{"127.0.0.1:0", "localhost:0"} {
		if _, err := p.DialContext(t.Context(), "tcp", address); err == nil || !says(err.Error(), "outside") {
			t.Errorf("%s: %v", address, err)
		}
	}
}

func TestStoredMACOpensNoWayToTheHost(t *testing.T) {
	n := isolatedNetwork{macs: []string{"52:54:00:00:00:01", "FE:54:00:00:00:01", "fa:54:00:00:00:01", "ff:ff:ff:ff:ff:ff", "'/>", ""}}
	if xml := n.filterXML(); strings.Count(xml, "dstmacaddr") != 1 || !says(xml, n.macs[0]) {
		t.Error(xml)
	}
}

func TestGuestsShareAHypervisorIfTheyFit(t *testing.T) {
	demands := []plan.Demand{{Guest: "a", Memory: 4, Hosts: []int{0, 1}}, {Guest: "b", Memory: 4, Hosts: []int{0, 1}}}
	for free, together := range map[uint64]bool{8: true, 7: false} {
		if got := placeTogether(demands, []uint64{7, free}); len(got) != 2 || (got["a"] == got["b"]) != together {
			t.Errorf("with %d: %v", free, got)
		}
	}
}

func TestGuestsThatFitArePlaced(t *testing.T) {
	for name, c := range map[string]struct {
		memory, free []uint64
		misfits      string
	}{
		"all fit":              {[]uint64{6, 4, 4}, []uint64{8, 6}, ""},
		"one is too large":     {[]uint64{22 << 10, 320}, []uint64{8 << 10}, "a needs 22528 of 7872;"},
		"one for three":        {[]uint64{2, 7, 2, 2}, []uint64{8}, "b needs 7 of 2;"},
		"none fits":            {[]uint64{9, 10}, []uint64{8}, "a needs 9 of 8;b needs 10 of 8;"},
		"a misfit has no host": {[]uint64{10, 7, 2}, []uint64{8, 8}, "a needs 10 of 6;"},
	} {
		var demands []plan.Demand
		for i, memory := range c.memory {
			demands = append(demands, plan.Demand{Guest: string(rune('a' + i)), Memory: memory, Hosts: []int{0, 1}[:len(c.free)]})
		}
		placed, misfits := placeFitting(demands, c.free)
		var got strings.Builder
		for _, m := range misfits {
			fmt.Fprintf(&got, "%s needs %d of %d;", m.Guest, m.Memory, m.left)
		}
		if got.String() != c.misfits || len(placed)+len(misfits) != len(demands) || !fits(placed) {
			t.Errorf("%s: placed %v, and not %q", name, placed, &got)
		}
	}
}

func TestOwnerIsOnePlanAtOneSite(t *testing.T) {
	site := uuid.New().String()
	o := ownerOf(site, "a")
	if id := o.newUUID().String(); !o.owns(id) || ownerOf(site, "b").owns(id) || ownerOf("other", "a").owns(id) {
		t.Errorf("%s has the wrong owners", id)
	}
	for range 2 {
		held, err := o.lock()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := o.lock(); fault.CodeOf(err) != fault.Busy {
			t.Errorf("a second drill gets %v", err)
		}
		held.Close()
	}
}

func TestTextStaysTextInThePage(t *testing.T) {
	const x = `"></title></pre><script>ü`
	xs := []string{x}
	page, err := Report{
		Plan: x, File: x, Scope: x, Site: x, Operator: x, Moment: x, Problems: lists.Map(xs, prose.Plain), Notes: []prose.Text{"`" + x + "`"}, Untried: xs, DataAge: Measure{Seconds: new(0.0), TargetSeconds: 60},
		Steps: []plan.Step{{Name: x, Guest: x, Error: x, Output: x}},
		Guests: []Guest{{
			Result: plan.Result{Guest: x, Group: x, Domain: x, Hypervisor: x, Detail: x},
			Data:   &Data{}, Notes: lists.Map(xs, prose.Plain), Networks: xs, Omitted: lists.Map(xs, prose.Plain), Screenshot: []byte(x),
		}},
	}.HTML(func(text any) string { return fmt.Sprint(text) })
	for part, want := range map[string]bool{"<script": false, "&lt;script&gt;ü": true, `src="data:image/png;base64,`: true, "FAILED": true, ">met<": true} {
		if err != nil || bytes.Contains(page, []byte(part)) != want {
			t.Fatalf("%q: %v\n%s", part, err, page)
		}
	}
}

func TestScreenshotOfAnOlderHypervisor(t *testing.T) {
	data, _ := asPNG([]byte("P6\n2 1\n255\n \n\tabc"))
	picture, err := png.Decode(bytes.NewReader(data))
	if err != nil || picture.At(0, 0) != (color.RGBA{' ', '\n', '\t', 255}) || picture.At(1, 0) != (color.RGBA{'a', 'b', 'c', 255}) {
		t.Errorf("%v, %v", picture, err)
	}
	for _, bad := range []string{"", "<svg/>", "P6\n2 1\n255\nabc", "P6\n-1 -1\n255\nabc"} {
		if _, err := asPNG([]byte(bad)); err == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
}
