package trend

import (
	"bytes"
	"fmt"
	"math"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

func sample(from, to int64, v float64) Sample {
	return Sample{1000 * from, 1000 * to, [seriesCount]float64{v, v, math.NaN(), v}}
}

func TestMergingKeepsExtremesAndGaps(t *testing.T) {
	var d Day
	for _, s := range []Sample{sample(0, 5, 8), sample(5, 20, 4), sample(25, 30, 1), sample(30, 35, math.NaN()), sample(7200, 7205, 0)} {
		d = d.With(s)
	}
	if got, want := fmt.Sprint(d[:3]), "[{0 20000 [8 5 NaN 4]} {25000 30000 [1 1 NaN 1]} {30000 35000 [NaN NaN NaN NaN]}]"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
	if d = d.With(sample(22, 27, 2)); len(d) != 2 {
		t.Errorf("after the clock was set back: %v", d)
	}
}

func TestADayIsBounded(t *testing.T) {
	const end = 30 * 3600
	for name, step := range map[string]int64{"without gaps": 5, "full of gaps": 6} {
		var d Day
		for at := int64(0); at < end; at += step {
			d = append(d, sample(at, at+5, 1))
		}
		d = d.With(sample(end, end+5, 1))
		if reach := time.Duration(end*1000-d[0].From) * time.Millisecond; len(d.Encode()) > BytesMax || step == 5 && reach.Round(time.Minute) != Retention {
			t.Errorf("%s: %d samples reach back %s", name, len(d), reach)
		}
	}
}

func TestDamageIsRefused(t *testing.T) {
	stored := Day{sample(0, 5, 1), sample(5, 9, 2)}.Encode()
	if d, err := Decode(stored); err != nil || !bytes.Equal(d.Encode(), stored) {
		t.Fatal(d, err)
	}
	for i := range stored {
		changed := bytes.Clone(stored)
		changed[i]++
		for _, damaged := range [][]byte{changed, stored[:i]} {
			if _, err := Decode(damaged); err == nil {
				t.Errorf("damage at byte %d is not found", i)
			}
		}
	}
}

func TestSamplesOfBriefSurveys(t *testing.T) {
	read := func(at int64, incarnation string, logged ...uint64) Reading {
		s := overview.Survey{At: time.Unix(at, 0)}
		s.Map.Pools = []api.Pool{{Pool: "vms", Directories: 1}}
		s.Map.Site.Instances = []api.Instance{{Node: "n1", Service: events.ServiceJournal, Incarnation: incarnation}}
		s.Reports.Disks = map[string]api.Disk{"n1": {FreeBytes: 70}, "n2": {FreeBytes: 90}}
		for _, bytes := range logged {
			s.Reports.Logged = map[[2]string]uint64{{"n1", events.ServiceJournal}: bytes}
			s.Reports.Protection = map[string]api.Protection{"vms": {Directories: 1, Replica: api.Coverage{Have: 1, OldestSeconds: 3}}}
		}
		return Read(s)
	}
	for name, c := range map[string]struct {
		next Reading
		want string
	}{
		"guests write":           {read(105, "a", 600), "[3 100 0 70] true"},
		"the host has restarted": {read(105, "b", 600), "[3 NaN 0 70] true"},
		"it reports no counters": {read(105, "a"), "[NaN NaN 0 70] true"},
		"a long pause":           {read(200, "a", 600), "[0 0 0 0] false"},
		"the clock was set back": {read(90, "a", 600), "[0 0 0 0] false"},
	} {
		if s, ok := c.next.Since(read(100, "a", 100)); fmt.Sprint(s.Values, ok) != c.want {
			t.Errorf("%s: %v %t, want %s", name, s.Values, ok, c.want)
		}
	}
}
