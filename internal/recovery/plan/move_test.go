package plan

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/guest"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/recovery/failover"
)

const allRunning = "db:running app:running web:running"

var errInjected = errors.New("injected")

func (w *world) expectMove(cfg Config, states, failure string) Report {
	w.t.Helper()
	r, err := w.move(w.t.Context(), cfg)
	expectError(w.t, err, failure)
	expect(w.t, statesOf(r.Guests), states)
	return r
}

func (w *world) breakGuest(name string) {
	w.errors["start "+name+"@west1"], w.errors["start "+name+"@west2"] = errInjected, errInjected
}

func TestMoveTakesItsStepsInOrder(t *testing.T) {
	w := newWorld(t, "")
	w.expectMove(Config{}, allRunning, "")
	expect(t, w.did("sync", "catch", "stop", "move", "start"), "sync app@east, sync db@east, sync web@east, catch up, "+
		"stop web@east, stop app@east, stop db@east, move app, move db, move iso, move web, start db@west2, start app@west1, start web@west1")
}

func TestProblemsAreFoundBeforeAnythingStops(t *testing.T) {
	for want, cause := range map[string]func(*world){
		"vms/db: injected":      func(w *world) { w.breakGuest("db") },
		"injected":              func(w *world) { w.errors["look west2"] = errInjected },
		"lack 1KiB":             func(w *world) { w.memory = 1 << 10 },
		"vms/db: no stored":     func(w *world) { w.dirs["db"].record = nil },
		"cannot be read":        func(w *world) { w.dirs["web"].record.Definition = "<" },
		"not protected":         func(w *world) { w.dirs["db"].record.Disks = []record.Disk{{Target: "vdb"}} },
		"did you mean vms/web":  func(w *world) { w.plan.Checks["vms/wbe"] = Check{} },
		"no channel":            func(w *world) { w.plan.Check.Agent = true },
		"./gone cannot be run":  func(w *world) { w.plan.Groups[0].After = Command{"./gone"} },
		`names the site "wets"`: func(w *world) { w.plan.Sites["wets"] = Site{}; delete(w.plan.Sites, "west") },
	} {
		w := newWorld(t, "volumes = 'iso'")
		cause(w)
		r, _ := w.attach(new(survey)).check(t.Context())
		expectError(t, r.Err(), want)
		w.expectMove(Config{}, "", want)
	}
}

func TestCheckNeedsNoOtherSiteAndFindsStaleReplicas(t *testing.T) {
	w := newWorld(t, "targets.data-age = '1m'\nvolumes = 'iso'\ncheck.agent = false")
	w.errors["look east"], w.dirs["db"].age, w.dirs["app"].age = errInjected, time.Hour, time.Second
	r, _ := w.attach(new(survey)).check(t.Context())
	expect(t, len(r.Problems), 1)
	expect(t, r.Problems[0].Names, []string{"vms/db"})
	expect(t, len(r.Warnings), 0)
}

func TestGuestThatCannotBeStoppedIsNeverIgnored(t *testing.T) {
	for want, cause := range map[string]func(*world){
		"east has its disks open": func(w *world) { w.plan.Sites["east"] = Site{Hypervisors: []string{LocalHypervisor}} },
		"may be running":          func(w *world) { w.errors["look east"], w.noContext = errInjected, true },
		"runs twice":              func(w *world) { w.dirs["db"].twice = make([]api.GuestReport, 2) },
		"runs both":               func(w *world) { w.dirs["db"].domains["west1"] = true },
	} {
		w := newWorld(t, "")
		cause(w)
		w.expectMove(Config{IgnoreProblems: true}, "", want)
	}
}

func TestGuestsRunOnIfThePreparationFails(t *testing.T) {
	for _, cause := range []func(*world){
		func(w *world) { w.errors["sync db@east"] = errInjected },
		func(w *world) { w.errors["catch up"] = errInjected },
		func(w *world) { w.after = func(string) { w.memory = 0 } },
		func(w *world) { w.plan.Hooks.BeforeStop = Command{"false"} },
	} {
		w := newWorld(t, "")
		cause(w)
		w.expectMove(Config{}, "db:stayed app:stayed web:stayed", "no guest was stopped")
		expect(t, w.did("stop", "move", "start"), "")
	}
}

func TestRefusedMoveAsksToStartOnlyGuestsThatAMoveHasStopped(t *testing.T) {
	w := newWorld(t, "")
	w.errors["catch up"] = errInjected
	w.dirs["app"].domains["east"], w.dirs["web"].domains["east"] = false, false
	w.dirs["web"].record.Permit.Token = ""
	r := w.expectMove(Config{}, "db:stayed app:down web:down", "no guest was stopped")
	expect(t, r.Left[0].Names, []string{"vms/web"})
}

func TestGuestThatDoesNotStopKeepsItsDirectory(t *testing.T) {
	w := newWorld(t, "")
	w.errors["stop app@east"] = guest.ErrStillRunning
	w.expectMove(Config{}, "db:running web:running app:stayed", "has not shut down")
	expect(t, w.did("move", "destroy"), "move db, move iso, move web")
	w.plan.PowerOff = true
	w.expectMove(Config{}, allRunning, "")
}

func TestFailedSwitchStartsEachGuestAtItsPrimary(t *testing.T) {
	w := newWorld(t, "")
	w.errors["move db"], w.errors["start web@east"] = errInjected, errInjected
	r := w.expectMove(Config{}, "app:running db:stayed web:down", "injected")
	expect(t, w.dirs["db"].domains["east"], true)
	expect(t, r.Left[0].Names, []string{"vms/web"})
}

func TestObstacleDoesNotKeepArrivedGuestsDown(t *testing.T) {
	for _, cause := range []func(*world){
		func(w *world) { w.errors["check"] = errInjected },
		func(w *world) { w.breakGuest("web") },
	} {
		w := newWorld(t, "")
		w.dirs["db"].moved, w.dirs["db"].domains["east"] = true, false
		cause(w)
		w.expectMove(Config{}, "db:running app:stayed web:stayed", "injected")
	}
}

func TestForcedMoveStartsAllThatItCan(t *testing.T) {
	w := newWorld(t, `hooks.before-stop = "false"`+"\nguests.lost = {}")
	for _, d := range w.dirs {
		clear(d.domains)
	}
	w.errors["look east"], w.errors["look west1"] = errInjected, errInjected
	w.breakGuest("db")
	r := w.expectMove(Config{Force: true}, "db:not_started app:running web:running lost:not_started", "before-stop")
	expect(t, r.PossiblyRunning, []string{"vms/app", "vms/db", "vms/web"})
}

func TestForcedMoveClosesOnlyTheDisksOfGuestsThatItHasPoweredOff(t *testing.T) {
	w := newWorld(t, "")
	clear(w.dirs["web"].domains)
	w.errors["destroy app@east"] = errInjected
	w.breakGuest("app")
	w.expectMove(Config{Force: true}, "db:running app:not_started web:running", "injected")
	expect(t, w.did("clear"), "clear db")
}

func TestGuestReturnsToItsFormerHostAndClonesStayOff(t *testing.T) {
	w := newWorld(t, "")
	w.dirs["app"].domains["west2"], w.dirs["iso"].record = false, w.dirs["db"].record
	r := w.expectMove(Config{Force: true}, allRunning, "")
	expect(t, w.dirs["app"].domains["west2"], true)
	expect(t, r.PossiblyRunning, nil)
}

func TestMoveGoesOnAfterAKillAtEachStep(t *testing.T) {
	earlier := api.PointInTime{Position: 7}
	for _, cfg := range []Config{{}, {Force: true}, {At: earlier}, {Force: true, At: earlier}} {
		for step, killed := 1, true; killed; step++ {
			w := newWorld(t, "")
			ctx, kill := context.WithCancel(t.Context())
			w.after = func(string) {
				if len(w.effects) == step {
					kill()
				}
			}
			_, _ = w.move(ctx, cfg)
			killed = ctx.Err() != nil
			kill()
			w.expectMove(cfg, allRunning, "")
			expect(t, w.dirs["web"].restored.Moment, cfg.At.Position)
			expect(t, w.dirs["iso"].moved, true)
		}
	}
}

func TestAnotherMomentDoesNotUndoWhatHasRunHere(t *testing.T) {
	w := newWorld(t, "")
	w.errors["find"] = errInjected
	w.expectMove(Config{Force: true, At: api.PointInTime{Mark: "misspelt"}}, "", "injected")
	w.expectMove(Config{IgnoreProblems: true, At: api.PointInTime{Mark: "misspelt"}}, "", "injected")
	clear(w.errors)
	w.expectMove(Config{At: api.PointInTime{Position: 7}}, allRunning, "")
	w.dirs["db"].domains["west2"] = false
	w.expectMove(Config{At: api.PointInTime{Position: 8}}, "db:not_started app:not_restored web:not_restored", "not put back")
	expect(t, w.did("restore", "stop"), "")
}

func TestRepeatedMoveClaimsNoRecoveryTime(t *testing.T) {
	w := newWorld(t, "")
	expect(t, w.expectMove(Config{Force: true}, allRunning, "").OutageBegan.IsZero(), false)
	again := w.expectMove(Config{Force: true}, allRunning, "")
	expect(t, again.OutageBegan.IsZero() && again.RecoverySeconds == 0, true)
}

func TestAdviceKeepsThePlan(t *testing.T) {
	m := NewMove(Config{Plan: &Plan{File: "/our plan.toml"}}, nil)
	got := m.withPlan(failover.Remarks{failover.Remark{}.With(hints.Line{hints.Place{Site: "east"}.Step("failback", "vms")}, hints.Line{hints.Here("status")})})
	expect(t, lists.Map(got[0].Commands, prose.Text.String), []string{"tidemark --only-at east failback --plan '/our plan.toml' vms", "tidemark status"})
}

func TestAmbiguousMomentIsReported(t *testing.T) {
	w := newWorld(t, "")
	w.clockNote = "the clock went back"
	r := w.expectMove(Config{At: api.PointInTime{Position: 7}}, allRunning, "")
	expect(t, slices.ContainsFunc(r.Left, func(left failover.Remark) bool { return left.Text.String() == w.clockNote }), true)
}

func TestMoveRefusesOneHostForBothSites(t *testing.T) {
	local := Site{Hypervisors: []string{LocalHypervisor}}
	for _, cause := range []func(*world){
		func(w *world) { w.hostnames = map[string]string{"east": "west2"} },
		func(w *world) { w.plan.Sites = map[string]Site{"east": local, "west": local} },
		func(w *world) { w.plan.Sites = nil },
	} {
		w := newWorld(t, "")
		for _, d := range w.dirs {
			clear(d.domains)
		}
		cause(w)
		w.expectMove(Config{PeerHosts: map[string]string{"E": LocalHypervisor}}, "", "are one host")
	}
}

func TestSitesOwnHostsAreTheirDefaultHypervisors(t *testing.T) {
	w := newWorld(t, "")
	w.plan.Sites, w.plan.Host, w.memory = nil, "qemu+ssh://west/west1", 3<<10
	w.expectMove(Config{PeerHosts: map[string]string{"E": "qemu+ssh://east/east", "no peer": w.plan.Host}}, allRunning, "")
	expect(t, w.dirs["db"].domains, map[string]bool{"east": false, "west1": true})
}

func TestPausedGuestIsNamedBeforeAnyStops(t *testing.T) {
	w := newWorld(t, "")
	w.paused = "db"
	w.expectMove(Config{}, "", "vms/db: it is paused")
	w.paused, w.after = "", func(string) { w.paused = "app" }
	w.expectMove(Config{}, "db:stayed app:stayed web:stayed", "vms/app: it is paused")
	expect(t, w.did("stop"), "")
	w.plan.PowerOff = true
	w.expectMove(Config{}, allRunning, "")
}

func TestFailbackDoubtsAGuestThatRunsAtTheReplacedSite(t *testing.T) {
	w := newWorld(t, "")
	delete(w.plan.Sites, "east")
	for _, name := range []string{"db", "app", "web"} {
		w.dirs[name].domains["west1"] = true
	}
	w.expectMove(Config{Action: Failback}, "", "may also run at the other site")
	for _, name := range []string{"db", "app", "web"} { // only the disks had failed over
		w.dirs[name].domains["east"], w.dirs[name].record.Permit.Host = false, "west1"
	}
	w.expectMove(Config{Action: Failback}, allRunning, "")
}

func TestGuestThatIsKeptOffMovesAndNeedsNoMemory(t *testing.T) {
	w := newWorld(t, "guests.web = {start = false, agent = true}\nguests.db.start = true")
	w.memory = 1 << 10
	w.expectMove(Config{}, "db:running app:running web:off", "")
	expect(t, w.dirs["web"].domains, map[string]bool{"east": false, "west1": false})
	expect(t, w.dirs["web"].moved, true)
}

func TestGuestThatIsKeptOffMayBeReleasedButNotMisspelt(t *testing.T) {
	newWorld(t, "guests.wbe.start = false").expectMove(Config{}, "", "did you mean vms/web")
	w := newWorld(t, "guests.web.start = false")
	w.dirs["web"].record.Phase, w.dirs["web"].domains = record.Released, nil
	w.expectMove(Config{}, "db:running app:running", "")
}

func TestNarrowestPlanIsOffered(t *testing.T) {
	pool, tree := planOf(t, "scope = 'vms'"), planOf(t, "scope = 'vms/prod/...'")
	pool.File, tree.File = "pool", "tree"
	for scope, want := range map[string]string{"vms": "pool", "vms/web": "pool", "vms/prod/db": "tree", "other": "", "--force": ""} {
		expect(t, FileFor([]*Plan{pool, tree}, scope), want)
		expect(t, FileFor([]*Plan{tree, pool}, scope), want)
	}
	expect(t, FileFor([]*Plan{tree}, "vms"), "")
}

func TestGuestsThatRunTwiceGetACommandForEachSide(t *testing.T) {
	w := newWorld(t, "")
	w.dirs["db"].domains["west1"], w.dirs["web"].domains["west1"] = true, true
	m := NewMove(Config{Action: Failback}, w)
	defer w.attach(m.survey).Close()
	_, ready, err := m.Check(t.Context())
	expectError(t, err, "")
	var commands []string
	for _, problem := range ready.Problems {
		commands = append(commands, lists.Map(problem.Commands, prose.Text.String)...)
	}
	expect(t, commands, []string{
		"tidemark mirror status vms",
		"virsh -c 'qemu:///?socket=/west1' destroy db && virsh -c 'qemu:///?socket=/west1' destroy web",
		"virsh -c 'qemu:///?socket=/east' destroy db && virsh -c 'qemu:///?socket=/east' destroy web",
	})
}
