package plan

import (
	"cmp"
	"context"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/guest"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/recovery/failover"
)

const worldPlan = `scope = "vms"
sites.east.hypervisors = "qemu:///?socket=/east"
sites.west.hypervisors = ["qemu:///?socket=/west1", "qemu:///?socket=/west2"]
groups = [{guests = "db"}, {guests = "app"}]
`

// world fakes two sites and their hypervisors, as west sees them. At first db, app and web run at east, and the
// directory iso has no guest.
type world struct {
	clockNote string // of every moment

	t      *testing.T
	plan   *Plan
	memory uint64           // of each host; a guest needs 1 KiB
	errors map[string]error // by call
	// after is called after each effect.
	after     func(effect string)
	noContext bool
	paused    string            // a guest
	hostnames map[string]string // of the hosts that have another one

	mu      sync.Mutex
	dirs    map[string]*fakeDirectory
	effects []string
	only    []string // of the current move
}

type fakeDirectory struct {
	record      *record.Record
	moved, left bool
	own         bool // it has been primary at west all along
	twice       []api.GuestReport
	age         time.Duration
	domains     map[string]bool // whether it runs, by host
	restored    api.Job
}

func newWorld(t *testing.T, morePlan string) *world {
	t.Helper()
	w := &world{
		t: t, plan: planOf(t, worldPlan+morePlan), memory: 2 << 10, errors: map[string]error{}, after: func(string) {},
		dirs: map[string]*fakeDirectory{"iso": {}},
	}
	for _, name := range []string{"db", "app", "web"} {
		w.dirs[name] = &fakeDirectory{domains: map[string]bool{"east": true}, record: &record.Record{
			Directory: "vms/" + name, DirectoryID: "east", Phase: record.Protected, Permit: record.Permit{Token: "T"},
			Definition: "<domain><memory>1</memory><os><type>hvm</type></os></domain>",
		}}
	}
	return w
}

func (w *world) attach(s *survey) *survey {
	s.Plan, s.Scope, s.Log, s.storage = w.plan, w.plan.Scope, new(Log), w
	s.newDriver = func(uri string, _ Site) driver { return fakeHost{w, path.Base(uri)} }
	return s
}

// move does what the command does.
func (w *world) move(ctx context.Context, cfg Config) (Report, error) {
	cfg.Action, w.effects = cmp.Or(cfg.Action, Failover), nil
	w.only = cfg.Only
	m := NewMove(cfg, w)
	defer w.attach(m.survey).Close()
	intended, _, err := m.Check(ctx)
	if err != nil || len(w.effects) > 0 {
		w.t.Fatalf("the check has done %q: %v", w.effects, err)
	}
	if intended.Refused() {
		return Report{}, intended.Err
	}
	return m.Run(ctx)
}

func (w *world) do(ctx context.Context, effect string, change func()) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if w.errors[effect] == nil {
		change()
		w.effects = append(w.effects, effect)
		w.after(effect)
	}
	return w.errors[effect]
}

func (w *world) did(verbs ...string) string {
	return strings.Join(slices.DeleteFunc(slices.Clone(w.effects), func(e string) bool { return !slices.Contains(verbs, strings.Fields(e)[0]) }), ", ")
}

func (w *world) dir(name events.DirectoryName) *fakeDirectory { return w.dirs[name.Path[1:]] }

func (w *world) report(moved, unmoved failover.Result) (r failover.Report) {
	for _, name := range slices.Sorted(maps.Keys(w.dirs)) {
		o := failover.Outcome{Directory: "vms/" + name, Result: unmoved, Own: w.dirs[name].own}
		if w.omits(name) {
			o.Result = failover.Skipped
		} else if w.dirs[name].moved {
			o.Result = moved
		}
		r.Directories = append(r.Directories, o)
	}
	return r
}

func (w *world) omits(name string) bool {
	return len(w.only) > 0 && !slices.Contains(w.only, "vms/"+name)
}

func (*world) WillStop([]events.DirectoryName) {}

func (*world) WillStart(func(context.Context, events.DirectoryName) bool) {}

func (w *world) Check(context.Context) (failover.Plan, error) {
	for _, d := range w.dirs {
		d.left = false
	}
	return failover.Plan{Report: w.report(failover.AlreadyPrimary, failover.Planned), Err: w.errors["check"]}, nil
}

func (w *world) CatchUp(ctx context.Context) (failover.Report, error) {
	return w.report(failover.AlreadyPrimary, failover.NotMoved), w.do(ctx, "catch up", func() {})
}

func (w *world) Leave(name events.DirectoryName, _ string) { w.dir(name).left = true }

func (w *world) Run(ctx context.Context) (_ failover.Report, err error) {
	for _, name := range slices.Sorted(maps.Keys(w.dirs)) {
		if d := w.dirs[name]; err == nil && !d.left && !d.moved && !w.omits(name) {
			err = w.do(ctx, "move "+name, func() { d.moved = true })
		}
	}
	return w.report(failover.Promoted, failover.NotMoved), err
}

func (w *world) Primary(name events.DirectoryName) (*admin.Client, events.DirectoryName) {
	if w.noContext && !w.dir(name).moved {
		return nil, name
	}
	return new(admin.Client), name
}

func (w *world) outline(context.Context, admin.Scope) (outline, error) {
	o := outline{site: "west", peers: []api.Peer{{Site: "east", Peer: "E"}}, copies: map[events.DirectoryName]localCopy{}}
	for name, d := range w.dirs {
		c := localCopy{api.Directory{ID: "west", Pool: "vms", Path: "/" + name}, api.Status{Role: events.Slave}, d.age}
		c.status.Guest.Twice = d.twice
		o.copies[nameOf(c.Directory)] = c
	}
	return o, nil
}

func (w *world) read(_ context.Context, at location) (record.Record, error) {
	if r := w.dir(at.name).record; r != nil {
		return *r, nil
	}
	return record.Record{}, fault.New(fault.NotFound, "no record")
}

func (w *world) users(_ context.Context, at location, _ record.Record) (use guest.Use, _ error) {
	for host, runs := range w.dir(at.name).domains {
		if runs {
			use.Clients = append(use.Clients, host)
		}
	}
	return use, nil
}

func (w *world) clear(ctx context.Context, name events.DirectoryName, _ record.Record) error {
	return w.do(ctx, "clear "+name.Path[1:], func() {})
}

func (w *world) find(_ context.Context, d api.Directory, at api.PointInTime) (moment, error) {
	return moment{api.ResolvedPoint{Position: at.Position, ClockNote: w.clockNote}, w.dir(nameOf(d)).restored}, w.errors["find"]
}

func (w *world) restore(ctx context.Context, of api.Directory, at api.PointInTime, _ bool) (string, error) {
	return "mark", w.do(ctx, "restore "+of.Path[1:], func() {
		d := w.dir(nameOf(of))
		if d.record.DirectoryID == "west" && d.restored.ID != "" {
			w.t.Errorf("%s is restored after it has run", of.Path)
		}
		d.restored = api.Job{ID: "1", Moment: at.Position, Ending: events.JobCompleted}
	})
}

type fakeHost struct {
	*world
	name string
}

func (h fakeHost) look(context.Context) (inventory, error) {
	if err := h.errors["look "+h.name]; err != nil {
		return inventory{}, err
	}
	has := inventory{uuid: "of all boards", free: h.memory}
	for name, d := range h.dirs {
		if runs, defined := d.domains[h.name]; defined {
			has.guests = append(has.guests, guest.Presence{Directory: "vms/" + name, Domain: name, Active: runs, Paused: name == h.paused})
		}
	}
	return has, nil
}

func (h fakeHost) hostname(context.Context) string { return cmp.Or(h.hostnames[h.name], h.name) }

func (h fakeHost) call(verb string, at location) string {
	return verb + " " + at.name.Path[1:] + "@" + h.name
}

func (h fakeHost) try(_ context.Context, g *member) (guest.Started, error) {
	return guest.Started{Name: g.name.Path}, h.errors[h.call("start", g.here)]
}

func (h fakeHost) sync(ctx context.Context, at location, _ string) error {
	return h.do(ctx, h.call("sync", at), func() {})
}

func (h fakeHost) stop(ctx context.Context, at location, o guest.StopOptions) error {
	verb := map[bool]string{false: "stop", true: "destroy"}[o.Destroy || o.Abandon]
	return h.do(ctx, h.call(verb, at), func() { h.dir(at.name).domains[h.name] = false })
}

func (h fakeHost) start(ctx context.Context, at location, o guest.StartOptions) (Machine, guest.Started, error) {
	if o.StayOff {
		return Machine{Off: true}, guest.Started{}, h.do(ctx, h.call("define", at), func() { h.dir(at.name).domains[h.name] = false })
	}
	return Machine{Probe: fakeProbe{}}, guest.Started{}, h.do(ctx, h.call("start", at), func() {
		d := h.dir(at.name)
		d.domains[h.name], d.record.DirectoryID = true, events.DirectoryID(h.name[:4])
		if use, _ := h.users(ctx, at, *d.record); len(use.Clients) > 1 || h.name != "east" && !d.moved {
			h.t.Errorf("%s runs at %q, and its directory has moved: %t", at.name, use.Clients, d.moved)
		}
	})
}

func (h fakeHost) receive(ctx context.Context, from driver, at location, o guest.LiveOptions) (guest.Started, error) {
	if o.DryRun {
		return guest.Started{}, h.errors["try "+at.name.Path[1:]]
	}
	return guest.Started{}, h.do(ctx, h.call("receive", at), func() {
		domains := h.dir(at.name).domains
		domains[from.(fakeHost).name], domains[h.name] = false, true
	})
}

func (fakeHost) close() {}
