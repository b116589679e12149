package guest

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/guest/hypervisor"
)

// agentGuest notes when its clock was set.
type agentGuest struct {
	state   hypervisor.State
	answers []time.Duration // how long the first calls take; a negative one fails

	mu    sync.Mutex
	calls []time.Time
}

func (g *agentGuest) State(context.Context) (hypervisor.State, error) { return g.state, nil }

func (g *agentGuest) SetClock(context.Context) error {
	g.mu.Lock()
	call := len(g.calls)
	g.calls = append(g.calls, time.Now())
	g.mu.Unlock()
	if call >= len(g.answers) {
		return nil
	}
	<-time.After(g.answers[call].Abs())
	if g.answers[call] < 0 {
		return errors.New("the agent does not answer")
	}
	return nil
}

func withAgent(state string) domain {
	return domain{text: `<domain><devices><channel><target name='other' state='connected'/></channel>` +
		`<channel><target name='` + agentChannel + `' state='` + state + `'/></channel></devices></domain>`}
}

func TestWhichClocksAreSet(t *testing.T) {
	t.Parallel()
	silent := slices.Repeat([]time.Duration{-5 * time.Second}, 100)
	for name, c := range map[string]struct {
		domain   domain
		state    hypervisor.State
		settings string
		answers  []time.Duration
		calls    int
	}{
		"an agent":         {withAgent("connected"), hypervisor.Running, "", nil, 1},
		"no channel":       {domain{text: webXML()}, hypervisor.Running, "", nil, 0},
		"no agent listens": {withAgent("disconnected"), hypervisor.Running, "", nil, 0},
		"paused again":     {withAgent("connected"), hypervisor.Paused, "", nil, 0},
		"turned off":       {withAgent("connected"), hypervisor.Running, clockSetting + "=\"No\"\r\n", nil, 0},
		"turned on":        {withAgent("connected"), hypervisor.Running, clockSetting + "=yes", nil, 1},
		"a late answer":    {withAgent("connected"), hypervisor.Running, "", []time.Duration{4 * time.Second}, 2},
		"a silent agent":   {withAgent("connected"), hypervisor.Running, "", silent, clockAttemptsMax},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newClockSetter(slog.New(slog.DiscardHandler), localFiles(t.TempDir()))
			if err := s.files.write(SettingsFile, []byte(c.settings)); err != nil {
				t.Fatal(err)
			}
			g := &agentGuest{state: c.state, answers: c.answers}
			s.afterResume(t.Context(), &guestClock{}, g, c.domain)
			<-time.After(time.Hour)
			synctest.Wait()
			if len(g.calls) != c.calls {
				t.Errorf("%s: %d calls, want %d", name, len(g.calls), c.calls)
			}
		})
	}
}

func TestClockIsSetAfterTheLastResume(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newClockSetter(slog.New(slog.DiscardHandler), localFiles(t.TempDir()))
		g := &agentGuest{state: hypervisor.Running, answers: []time.Duration{-time.Minute}}
		var clock guestClock
		// The first call is still under way when the guest pauses again and again.
		for _, gap := range append([]time.Duration{2 * clockDelay}, slices.Repeat([]time.Duration{roundInterval}, 10)...) {
			before := time.Now()
			s.afterResume(t.Context(), &clock, g, withAgent("connected"))
			if time.Since(before) > 0 {
				t.Fatal("a resume has waited for the clock")
			}
			<-time.After(gap)
		}
		<-time.After(time.Hour)
		synctest.Wait()
		if len(g.calls) != 2 || g.calls[1].Sub(g.calls[0]) < time.Minute {
			t.Errorf("calls at %v, want a second one after the first has ended", g.calls)
		}
	})
}

func TestSilentAgentsTakeFewOfLibvirtsWorkers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newClockSetter(slog.New(slog.DiscardHandler), localFiles(t.TempDir()))
		g := &agentGuest{state: hypervisor.Running, answers: slices.Repeat([]time.Duration{time.Second}, 20)}
		for range g.answers {
			s.afterResume(t.Context(), &guestClock{}, g, withAgent("connected"))
		}
		<-time.After(time.Hour)
		synctest.Wait()
		if len(g.calls) != 20 || !g.calls[clocksAtOnceMax].After(g.calls[0]) {
			t.Errorf("calls at %v, want 20, and %d at a time", g.calls, clocksAtOnceMax)
		}
	})
}
