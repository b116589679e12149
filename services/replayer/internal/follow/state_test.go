package follow

import (
	"errors"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/store/applier"
)

func TestTransitions(t *testing.T) {
	if _, err := transition(SplitBrain, Replaying); err == nil {
		t.Error("a split brain ends without being looked at again")
	}
	if to, err := transition(Syncing, Replaying); err != nil || to != Replaying {
		t.Errorf("syncing to replaying: %v", err)
	}
}

func TestMeasureRestsOnlyIfTimeChangesNothing(t *testing.T) {
	type measure = events.DirectoryMeasured
	for name, c := range map[string]struct {
		now, told measure
		want      bool
	}{
		"as it was told":            {measure{Complete: true}, measure{Complete: true}, true},
		"not complete":              {measure{}, measure{}, false},
		"grown since a moment ago":  {measure{Complete: true, Bytes: 1 << 30}, measure{Complete: true}, false},
		"its rate is going to fade": {measure{Complete: true, Rate: 1 << 20}, measure{Complete: true, Rate: 1 << 20}, false},
	} {
		if got := usageStable(c.now, &c.told); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestFillRoom(t *testing.T) {
	t.Parallel()
	const held = 100 << 20
	var free uint64 // MiB, of which 48 are the reserve, and 72 are kept from background work
	disks := diskspace.WatchBy(func(string) (uint64, uint64, error) { return free << 20, 960 << 20, nil }, "/the/disk")
	var room SpaceGuard
	for _, step := range []struct {
		second int64
		free   uint64
		want   error
	}{
		{0, 80, nil},
		{1, 60, diskspace.ErrFull},
		{60, 60, diskspace.ErrFull}, // writers have room, so it may wait for ever
		{61, 40, diskspace.ErrFull},
		{65, 60, diskspace.ErrFull},
		{72, 40, diskspace.ErrFull}, // they have had some in between
		{82, 40, ErrStartOver},
		{83, 140, diskspace.ErrFull}, // it would end the same way
		{84, 172, nil},
		{85, 80, nil},
	} {
		free = step.free
		disks.Freed()
		err := room.Check(disks, func() uint64 { return held }, 10*time.Second, time.Unix(step.second, 0))
		if !errors.Is(err, step.want) || errors.Is(err, ErrStartOver) != errors.Is(step.want, ErrStartOver) {
			t.Errorf("second %d: %v, want %v", step.second, err, step.want)
		}
	}
}

// A failure counts once, when it lasts, and its end as a recovery; what is waited for is none.
func TestTally(t *testing.T) {
	gone, busy := fault.New(fault.NotFound, "there is no directory vms/db"), fault.New(fault.Busy, "it is being opened")
	diverged := applier.ErrDiverged
	type step struct {
		err                  error // nil: it is followed
		times                int
		failures, recoveries uint64
	}
	for name, steps := range map[string][]step{
		"nothing happens":                     {{nil, 1, 0, 0}},
		"a link that comes back":              {{errLost, failedAttemptsMax - 1, 0, 0}, {nil, 1, 0, 0}, {errLost, failedAttemptsMax - 1, 0, 0}},
		"it is not there":                     {{gone, failedAttemptsMax - 1, 0, 0}, {gone, 1, 1, 0}, {gone, 100, 1, 0}},
		"it is there at last":                 {{gone, failedAttemptsMax, 1, 0}, {nil, 2, 1, 1}, {gone, failedAttemptsMax, 2, 1}, {nil, 1, 2, 2}},
		"the source is busy":                  {{busy, 100, 0, 0}, {nil, 1, 0, 0}},
		"it is turned off":                    {{ErrMirroringOff, 100, 0, 0}},
		"busy does not hide a failure":        {{gone, failedAttemptsMax - 1, 0, 0}, {busy, 5, 0, 0}, {gone, 1, 1, 0}, {busy, 5, 1, 0}},
		"what only an operator can help with": {{diverged, 1, 1, 0}, {diverged, 5, 1, 0}, {nil, 1, 1, 1}},
		"any other error":                     {{errors.New("no"), failedAttemptsMax, 1, 0}},
	} {
		t.Run(name, func(t *testing.T) {
			var o failureCounts
			for i, s := range steps {
				for range s.times {
					if s.err == nil {
						o.succeeded()
					} else {
						o.failed(s.err)
					}
				}
				if o.failures != s.failures || o.recoveries != s.recoveries {
					t.Errorf("step %d: %d failures and %d recoveries, want %d and %d", i, o.failures, o.recoveries, s.failures, s.recoveries)
				}
			}
		})
	}
}
