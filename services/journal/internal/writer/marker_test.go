package writer

import (
	"testing"
	"time"
)

func TestOnlyARecentMarkerIsLoggedByItself(t *testing.T) {
	for age, want := range map[time.Duration]int{0: 1, recentFlush: 0} {
		now := time.Now()
		w := &Writer{now: func() time.Time { return now }, marker: flushMarker{changed: true}}
		if err := w.RecordFlush(); err != nil {
			t.Fatal(err)
		}
		now = now.Add(age)
		w.LogMarker()
		if w.LogMarker(); len(w.deferred) != want {
			t.Errorf("%d markers follow a flush of age %s", len(w.deferred), age)
		}
	}
}
