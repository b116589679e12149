package follow

import (
	"slices"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/services/replayer/internal/config"
)

// Entries, bytes and seconds come from one sample. They are never negative, and never zero merely because no head
// arrived. An idle image never lags, and a silent source always causes lag.
func TestLagOfOneReading(t *testing.T) {
	now := time.Unix(5000, 0)
	ago := func(seconds float64) time.Time { return now.Add(-time.Duration(seconds * float64(time.Second))) }
	// The primary's clock is an hour ahead of ours.
	said := func(seconds float64) events.Instant { return events.InstantOf(ago(seconds).Add(time.Hour)) }
	head := events.Mark{Position: events.At(5000, 9), Entries: 109, Bytes: 900, Time: said(20)}
	applied := events.Mark{Position: events.At(5000, 7), Entries: 107, Bytes: 700, Time: said(70)}
	for name, c := range map[string]struct {
		view lagSample
		want api.Lag
	}{
		"idle and level":                    {lagSample{true, head, said(0.5), ago(0.5), ago(0.5), head, ago(90)}, api.Lag{}},
		"ahead of what was heard":           {lagSample{true, head, said(0.5), ago(0.5), ago(0.5), events.Mark{Position: events.At(5000, 10)}, ago(90)}, api.Lag{}},
		"behind since it was level":         {lagSample{true, head, said(0.5), ago(0.5), ago(10), applied, ago(90)}, api.Lag{Entries: 2, Bytes: 200, Seconds: 10}},
		"never level":                       {lagSample{true, head, said(0.5), ago(0.5), time.Time{}, applied, ago(90)}, api.Lag{Entries: 2, Bytes: 200, Seconds: 70}},
		"level, and then nothing is heard":  {lagSample{true, head, said(60), ago(60), ago(60), head, ago(90)}, api.Lag{Seconds: 60, SilentFor: 60}},
		"behind, and then nothing is heard": {lagSample{true, head, said(60), ago(60), ago(65), applied, ago(90)}, api.Lag{Entries: 2, Bytes: 200, Seconds: 65, SilentFor: 60}},
		"never heard":                       {lagSample{seenAt: ago(7)}, api.Lag{Seconds: 7, SilentFor: 7}},
		"not heard just yet":                {lagSample{seenAt: ago(1)}, api.Lag{}},
		"a first sync":                      {lagSample{true, head, said(0), ago(0), time.Time{}, events.Mark{}, ago(90)}, api.Lag{Entries: 109, Bytes: 900, Seconds: 90}},
		"a clock that went back":            {lagSample{true, head, said(500), now.Add(time.Second), now.Add(time.Second), applied, ago(90)}, api.Lag{Entries: 2, Bytes: 200}},
		"a reset that counts anew":          {lagSample{true, events.Mark{Position: events.At(6000, 1), Entries: 1, Bytes: 10}, said(0), ago(0), ago(1), applied, ago(90)}, api.Lag{Seconds: 1}},
	} {
		if got := c.view.lag(now); got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}

// One alarm within a period after a copy stands still, none for an idle one. The alarm is taken
// back when lag is under its target again.
func TestAlarmsAreRaisedOnce(t *testing.T) {
	target := config.Settings{TargetRPO: 5 * time.Second}
	held := config.Settings{TargetRPO: 5 * time.Second, Delay: time.Minute}
	lagging := func(seconds float64) api.Lag { return api.Lag{Entries: 3, Bytes: 30, Seconds: seconds} }
	for name, steps := range map[string][]struct {
		signs alarmInput
		told  []events.Lifecycle
	}{
		"idle": {
			{alarmInput{api.Lag{}, 0, target, false}, nil},
			{alarmInput{api.Lag{}, time.Hour, target, false}, nil},
		},
		"behind and back": {
			{alarmInput{lagging(4.9), 0, target, false}, nil},
			{alarmInput{lagging(5.1), 0, target, false}, []events.Lifecycle{events.RPOExceeded}},
			{alarmInput{lagging(9), 0, target, false}, nil},
			{alarmInput{lagging(5), 0, target, false}, []events.Lifecycle{events.RPORestored}},
			{alarmInput{lagging(6), 0, target, false}, []events.Lifecycle{events.RPOExceeded}},
		},
		"no target": {{alarmInput{lagging(1e6), 0, config.Settings{}, false}, nil}},
		"a target that is set later": {
			{alarmInput{lagging(60), 0, config.Settings{}, false}, nil},
			{alarmInput{lagging(60), 0, target, false}, []events.Lifecycle{events.RPOExceeded}},
			{alarmInput{lagging(60), 0, config.Settings{}, false}, []events.Lifecycle{events.RPORestored}},
		},
		"stands still": {
			{alarmInput{lagging(9), 9 * time.Second, config.Settings{}, false}, nil},
			{alarmInput{lagging(11), 11 * time.Second, config.Settings{}, false}, []events.Lifecycle{events.Stalled}},
			{alarmInput{lagging(30), 30 * time.Second, config.Settings{}, false}, nil},
			{alarmInput{lagging(30), 0, config.Settings{}, false}, []events.Lifecycle{events.Resumed}},
		},
		"hears nothing": {
			{alarmInput{api.Lag{Seconds: 4, SilentFor: 4}, time.Hour, target, false}, nil},
			{alarmInput{api.Lag{Seconds: 11, SilentFor: 11}, time.Hour, target, false}, []events.Lifecycle{events.RPOExceeded, events.Stalled}},
			{alarmInput{api.Lag{}, 0, target, false}, []events.Lifecycle{events.RPORestored, events.Resumed}},
		},
		"taken over during a stall": {
			{alarmInput{api.Lag{}, 0, config.Settings{}, true}, nil},
			{alarmInput{api.Lag{Seconds: 11, SilentFor: 11}, 0, config.Settings{}, true}, []events.Lifecycle{events.Stalled}},
			{alarmInput{api.Lag{Seconds: 15}, 0, config.Settings{}, true}, nil},
			{alarmInput{api.Lag{}, 0, config.Settings{}, false}, []events.Lifecycle{events.Resumed}},
		},
		"taken over, and the first head is due": {
			{alarmInput{api.Lag{Seconds: 3600}, 0, target, true}, nil},
			{alarmInput{api.Lag{Seconds: 3600, SilentFor: 4}, 0, target, true}, []events.Lifecycle{events.RPOExceeded}},
			{alarmInput{api.Lag{}, 0, target, true}, nil},
			{alarmInput{api.Lag{}, 0, target, false}, []events.Lifecycle{events.RPORestored}},
		},
		"held back on purpose": {
			{alarmInput{lagging(64), time.Minute, held, false}, nil},
			{alarmInput{lagging(66), 71 * time.Second, held, false}, []events.Lifecycle{events.RPOExceeded, events.Stalled}},
		},
	} {
		var raised alarms
		for i, step := range steps {
			var turns []alarmEvent
			raised, turns = raised.next(step.signs, config.DefaultTimeouts().Stall)
			var told []events.Lifecycle
			for _, t := range turns {
				told = append(told, t.kind)
			}
			if !slices.Equal(told, step.told) {
				t.Errorf("%s, step %d: %v, want %v", name, i, told, step.told)
			}
		}
	}
}

// What time it is for messages is told by the clock that writes them, whatever this site's says.
func TestPrimaryTime(t *testing.T) {
	const ahead, ago = 48 * time.Hour, time.Minute
	now := time.Now()
	h := &PrimaryTracker{state: primaryState{headAt: now.Add(-ago)}}
	if got := h.Now(); got.Sub(now).Abs() > time.Hour {
		t.Errorf("before it was heard it is %s there", got)
	}
	h.state.head = &events.HeadAdvanced{At: events.InstantOf(now.Add(ahead))}
	if got := h.Now().Sub(now); got < ahead+ago || got > ahead+time.Hour {
		t.Errorf("a minute after it said that it is %s later it is %s later", ahead, got)
	}
}

func TestLagIsUnknownUntilAHeadIsDated(t *testing.T) {
	now := time.Now()
	applied := events.Mark{Position: events.At(1, 5), Time: events.InstantOf(now.Add(-time.Hour))}
	for what, c := range map[string]struct {
		saved   time.Duration // ago; zero: no head was saved
		unknown bool
	}{
		"nothing was heard":      {0, true},
		"a head was saved":       {time.Second, false},
		"the clock was set back": {-time.Hour, true},
	} {
		h := primaryState{began: now, headAt: now}
		if c.saved != 0 {
			h.restore(&events.HeadHeard{Head: applied, At: events.InstantOf(now.Add(-c.saved))}, now)
		}
		if got := new(Status).lag(&h, applied, nil, now); got.Seconds != 0 || got.Unknown != c.unknown {
			t.Errorf("%s: %+v", what, got)
		}
	}
}
