package retain

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestIntervals(t *testing.T) {
	for keep, want := range map[time.Duration]time.Duration{
		0: time.Hour, time.Second: time.Second, 2 * time.Hour: 5 * time.Minute, 24 * time.Hour: time.Hour, api.SettingMax: time.Hour,
	} {
		if point, tick := intervals(keep); point != want || tick > point/4 {
			t.Errorf("%v: a point every %v, a tick every %v", keep, point, tick)
		}
	}
}

func TestPagesListEveryPointOnceAndFitIntoAMessage(t *testing.T) {
	var all, got []api.RetainedPoint
	for i := range 9000 {
		all = append(all, api.RetainedPoint{
			VaultID: api.VaultID{Number: uint32(1 + i/4000)}, Position: events.Position(1 + i%4000),
			LastWith: slices.Repeat([]string{strings.Repeat("n", 100)}, i%lastWithMax),
		})
	}
	for request, more := (api.VaultRequest{}), true; more; {
		var points []api.RetainedPoint
		points, more = page(all, request)
		if reply, err := json.Marshal(points); err != nil || len(reply) > events.MessageBytesMax {
			t.Fatalf("a reply of %d bytes: %v", len(reply), err)
		}
		got = append(got, points...)
		request.Vault, request.After = got[len(got)-1].Number, got[len(got)-1].Position
	}
	if !slices.EqualFunc(got, all, func(a, b api.RetainedPoint) bool { return a.VaultID == b.VaultID && a.Position == b.Position }) {
		t.Errorf("%d points, want %d", len(got), len(all))
	}
}
