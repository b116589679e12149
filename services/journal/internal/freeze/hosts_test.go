package freeze

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// fakeHost freezes after a delay. At the thaw it confirms, unless it is mute. If failsAt is set, it fails then.
type fakeHost struct {
	delay, failsAt time.Duration
	mute           bool
	thawedAt       time.Duration
}

func (h *fakeHost) freeze(ctx context.Context, frozen func(), thaw <-chan struct{}) error {
	began := time.Now()
	defer time.AfterFunc(h.delay, frozen).Stop()
	var fails <-chan time.Time
	if h.failsAt > 0 {
		fails = time.After(h.failsAt)
	}
	select {
	case <-fails:
		return errors.New("broken")
	case <-thaw:
	}
	if h.thawedAt = time.Since(began); h.mute {
		<-ctx.Done()
	}
	return ctx.Err()
}

func TestEveryHostMustFreezeAndConfirm(t *testing.T) {
	const s, snapshotTakes = time.Second, 5 * time.Second
	for name, c := range map[string]struct {
		other    fakeHost
		want     string
		thawedAt time.Duration // the host that is in order
	}{
		"in order":       {fakeHost{delay: 2 * s}, "", 7 * s},
		"cannot freeze":  {fakeHost{delay: time.Hour, failsAt: 3 * s}, "other: broken", 3 * s},
		"hangs":          {fakeHost{delay: time.Hour, mute: true}, "other has not frozen within 20s", 20 * s},
		"thaws early":    {fakeHost{failsAt: 2 * s}, "other: broken", 2 * s},
		"never confirms": {fakeHost{mute: true}, "other: context canceled", 6 * s},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				good := fakeHost{delay: s}
				g, err := freezeAll(t.Context(), []Host{{"good", good.freeze}, {"other", c.other.freeze}}, Timeouts{Freeze: 20 * s, Thaw: 10 * s})
				if err == nil {
					time.Sleep(snapshotTakes)
					err = g.end()
				}
				if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) || good.thawedAt != c.thawedAt {
					t.Errorf("%v, and thawed after %v; want %q after %v", err, good.thawedAt, c.want, c.thawedAt)
				}
			})
		})
	}
}
