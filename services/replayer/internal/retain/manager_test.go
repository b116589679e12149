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
			Number: uint32(1 + i/4000), Position: events.Position(1 + i%4000),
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

func TestGatheredMessagesKeepTheirTimesOfArrival(t *testing.T) {
	var step []events.JournalMessage
	for position := range events.Position(5) {
		step = append(step, &events.Batch{End: events.Mark{Position: 11 + position}})
	}
	arrivals := []arrival{{12, time.Unix(1, 0)}, {12, time.Unix(2, 0)}, {13, time.Unix(3, 0)}, {13, time.Unix(4, 0)}}
	for _, want := range [][3]int64{{2, 0, 1}, {1, 2, 3}, {2, 4, 5}} {
		n, from, to := firstArrived(step, arrivals, time.Unix(0, 0), time.Unix(5, 0))
		if got := [3]int64{int64(n), from.Unix(), to.Unix()}; got != want {
			t.Fatalf("messages, from and to are %v, want %v", got, want)
		}
		step = step[n:]
	}
}
