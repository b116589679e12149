package history

import (
	"reflect"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

func TestActivityByStepAndImage(t *testing.T) {
	t.Parallel()
	const second = events.Instant(time.Second)
	summarize := func(r api.ActivityRequest) (api.Activity, error) {
		a, at := newActivitySummary(r), events.At(1, 0)
		add := func(when events.Instant, all ...events.Event) {
			b := &events.Batch{First: at.Entry() + 1}
			for _, e := range all {
				b.Entries = append(b.Entries, events.Entry{Event: e})
			}
			at += events.Position(len(all))
			b.Tag, b.End = at.Tag(), events.Mark{Position: at, Time: when}
			a.add(b, true)
		}
		operation := func(when events.Instant, intent events.Event) {
			add(when, events.OperationStarted{Intent: intent}, events.OperationFinished{Started: at + 1})
		}
		add(second, events.Written{Image: 1, Data: make([]byte, 10)}, events.Written{Image: 2, Data: make([]byte, 20)})
		add(second+second/2, events.Discarded{Image: 1, Length: 5})
		add(3*second, events.Written{Image: 2, Data: make([]byte, 40)})
		operation(4*second, events.ImageRenamed{Image: 2, From: "old", To: "new"})
		operation(5*second, events.ImageRemoved{Image: 1})
		operation(6*second, events.RestorePointSet{Name: "m"})
		return a.result(events.DirectoryName{Pool: "p", Path: "/d"})
	}
	for _, c := range []struct {
		request    api.ActivityRequest
		steps      []api.Minute
		operations int
	}{
		{api.ActivityRequest{}, []api.Minute{{Before: events.At(1, 0), Writes: 4, Bytes: 70, Discarded: 5}}, 3},
		{api.ActivityRequest{Step: time.Second}, []api.Minute{
			{Time: second, Before: events.At(1, 0), Writes: 3, Bytes: 30, Discarded: 5}, {Time: 3 * second, Before: events.At(1, 3), Writes: 1, Bytes: 40},
		}, 3},
		{api.ActivityRequest{Image: "new"}, []api.Minute{{Before: events.At(1, 1), Writes: 2, Bytes: 60}}, 2},
		{api.ActivityRequest{Image: "old", Step: 2 * time.Second}, []api.Minute{
			{Before: events.At(1, 1), Writes: 1, Bytes: 20}, {Time: 2 * second, Before: events.At(1, 3), Writes: 1, Bytes: 40},
		}, 2},
	} {
		if got, err := summarize(c.request); err != nil || !reflect.DeepEqual(got.Minutes, c.steps) || len(got.Operations) != c.operations {
			t.Errorf("%+v: %+v, %v", c.request, got, err)
		}
	}
	if _, err := summarize(api.ActivityRequest{Image: "other"}); fault.CodeOf(err) != fault.NotFound {
		t.Errorf("an unknown image: %v", err)
	}
}
