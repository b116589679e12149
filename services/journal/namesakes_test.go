package journal

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

func TestNamesakeIsScannedOnlyAfterAChangeAndRarely(t *testing.T) {
	t.Parallel()
	const id = "00112233aabbccdd"
	at := sitetest.Start(t, "east")
	var end, scans atomic.Int64
	stop, err := rpc.Serve(t.Context(), at.Bus.Conn(), at.Log,
		api.DirectoryStatus.Handle(id, func(context.Context, api.Nothing) (api.Status, error) { return api.Status{}, nil }),
		api.HistoryRead.Handle(id, func(_ context.Context, r api.HistoryRequest) (api.History, error) {
			now := events.InstantOf(time.Unix(end.Load(), 0))
			h := api.History{End: events.Mark{Position: events.Position(end.Load()), Time: now}, Users: []string{"guest db"}}
			if r.Since != api.AfterAll {
				scans.Add(1)
				h.Writes.Until = now
			}
			return h, nil
		}))
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	var last sideScan
	for _, step := range []struct {
		end, scans   int64
		old, isBound bool
	}{{1, 1, false, false}, {1, 1, true, false}, {2, 1, false, true}, {2, 2, true, false}} {
		end.Store(step.end)
		last.at = time.Now().Add(time.Hour)
		if step.old {
			last.at = time.Now().Add(-rescanInterval)
		}
		side, err := last.read(t.Context(), at.Bus.Conn(), id, "east", "west")
		want := api.Period{Until: events.InstantOf(time.Unix(step.end, 0)), UntilIsBound: step.isBound}
		if err != nil || scans.Load() != step.scans || side.Writes != want || len(side.Users) != 1 {
			t.Fatalf("%+v: %d scans, %+v, %v", step, scans.Load(), side, err)
		}
	}
}
