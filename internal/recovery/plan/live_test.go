package plan

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/recovery/failover"
)

func (w *world) live(only ...string) Config {
	return Config{Only: only, Live: &Live{
		Progress: func(string, uint64, uint64) {},
		Switch: func(ctx context.Context, directories []string) (failover.Report, error) {
			w.only = directories
			defer func() { w.only = only }()
			return w.Run(ctx)
		},
	}}
}

func TestLiveMoveStopsNoGuestAndStartsNone(t *testing.T) {
	w := newWorld(t, "")
	w.dirs["web"].domains["east"] = false
	w.expectMove(w.live(), "db:running app:running web:off", "")
	expect(t, w.did("receive", "stop", "destroy", "move", "define"),
		"receive db@west2, move db, receive app@west1, move app, stop web@east, move web, define web@west1, move iso")
}

func TestLiveMoveIsRefusedIfOneGuestCannotMigrate(t *testing.T) {
	w := newWorld(t, "")
	w.errors["try app"] = errInjected
	w.expectMove(w.live(), "", "vms/app: it cannot migrate: injected")
	w.expectMove(w.live("vms/db"), "db:running", "")
}

func TestLiveMoveFinishesWhenRepeated(t *testing.T) {
	for _, c := range []struct {
		call  string
		err   error
		state string
	}{
		{"receive db@west2", errInjected, "stayed"},
		{"receive db@west2", hypervisor.ErrUndecided, "undecided"},
		{"move db", errInjected, "apart"},
	} {
		w := newWorld(t, "")
		w.errors[c.call] = c.err
		r := w.expectMove(w.live(), "db:"+c.state+" app:running web:running", "vms/db")
		if advice := fmt.Sprint(r.Left[len(r.Left)-1].Commands); !strings.Contains(advice, "--live --only vms/app,vms/iso,vms/web") {
			t.Errorf("the way back is not that of the directories that have moved: %s", advice)
		}

		clear(w.errors)
		w.expectMove(w.live(), allRunning, "")
		expect(t, w.did("stop", "destroy", "move"), "move db")
	}
}
