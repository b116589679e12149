package plan

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/recovery/failover"
)

// giveToWest makes a guest one of west's own.
func (w *world) giveToWest(name string, runs bool) {
	d := w.dirs[name]
	d.moved, d.own, d.domains = true, true, map[string]bool{"west1": runs}
	d.record.DirectoryID, d.record.Permit.Host = "west", "west1"
}

// logHooks gives the plan and its groups hooks that note their guests, and returns a function that reads the notes.
func (w *world) logHooks() func() string {
	file := filepath.Join(w.t.TempDir(), "hooks")
	hook := func(name string) Command {
		return Command{"sh", "-c", `echo "$0" $TIDEMARK_GUESTS >>"$1"`, name, file}
	}
	w.plan.Hooks.BeforeStop, w.plan.Hooks.AfterStart = hook("stop"), hook("started")
	for i := range w.plan.Groups {
		w.plan.Groups[i].Before = hook("group")
	}
	return func() string {
		text, _ := os.ReadFile(file) // no hook has run if it is missing
		return strings.ReplaceAll(strings.TrimSpace(string(text)), "\n", "; ")
	}
}

func TestForcedMoveLeavesThisSitesOwnGuestsAlone(t *testing.T) {
	for _, runs := range []bool{true, false} {
		w := newWorld(t, "")
		w.giveToWest("db", runs)
		w.breakGuest("db")
		w.dirs["db"].record.Disks = []record.Disk{{Target: "vdb"}}
		clear(w.dirs["app"].domains)
		clear(w.dirs["web"].domains)
		w.errors["look east"] = errInjected
		hooks := w.logHooks()
		r := w.expectMove(Config{Force: true, At: api.PointInTime{Position: 7}}, "app:running web:running", "")
		expect(t, r.PossiblyRunning, []string{"vms/app", "vms/web"})
		expect(t, strings.Contains(strings.Join(w.effects, " "), "db"), false)
		expect(t, hooks(), "stop vms/app vms/web; group vms/app; started vms/app vms/web")
		expect(t, r.OutageBegan.IsZero(), false)
		expect(t, slices.ContainsFunc(r.Left, func(left failover.Remark) bool {
			return slices.Contains(left.Commands, hints.Command("guest", "start", "vms/db"))
		}), !runs)
	}
}

func TestForcedMoveTakesAGuestWhoseDisksAloneAreHere(t *testing.T) {
	for _, eastAnswers := range []bool{true, false} {
		w := newWorld(t, "")
		w.giveToWest("db", false)
		w.dirs["db"].record.Permit.Host = "east"
		w.dirs["db"].domains["east"] = eastAnswers
		if !eastAnswers {
			clear(w.dirs["app"].domains)
			clear(w.dirs["web"].domains)
			w.errors["look east"] = errInjected
		}
		w.expectMove(Config{Force: true}, allRunning, "")
		expect(t, w.dirs["db"].domains, map[string]bool{"east": false, "west1": true})
	}
}

func TestOnlyMovesSomeGuestsOfAPlan(t *testing.T) {
	for _, cfg := range []Config{{}, {Force: true}, {Action: Failback}} {
		w := newWorld(t, "guests.gone = {}")
		w.breakGuest("app")
		hooks := w.logHooks()
		cfg.Only = []string{"vms/web", "vms/db"}
		w.expectMove(cfg, "db:running web:running", "")
		expect(t, w.did("move"), "move db, move web")
		expect(t, w.dirs["app"].domains, map[string]bool{"east": true})
		expect(t, hooks(), "stop vms/db vms/web; group vms/db; started vms/db vms/web")
	}
}

func TestMoveOfSomeGuestsGoesOnAfterAKillAtEachStep(t *testing.T) {
	for _, cfg := range []Config{{Only: []string{"vms/db", "vms/web"}}, {Force: true}} {
		for step, killed := 1, true; killed; step++ {
			w := newWorld(t, "")
			w.giveToWest("app", false)
			ctx, kill := context.WithCancel(t.Context())
			w.after = func(string) {
				if len(w.effects) == step {
					kill()
				}
			}
			_, _ = w.move(ctx, cfg)
			killed = ctx.Err() != nil
			kill()
			w.expectMove(cfg, "db:running web:running", "")
			expect(t, w.dirs["app"].domains, map[string]bool{"west1": false})
		}
	}
}

func TestOnlyTakesShortNames(t *testing.T) {
	p := planOf(t, "scope = 'vms'")
	names, err := p.Directories([]string{"db", "vms/web/", "vms"})
	expectError(t, err, "")
	expect(t, names, []string{"vms/db", "vms/web", "vms"})
	_, err = planOf(t, "scope = 'vms/prod/...'").Directories([]string{"vms/test/db"})
	expectError(t, err, "no directory within the scope")
}
