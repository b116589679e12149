package feed

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// sluggish makes each call of it take a good part of a heartbeat interval.
type sluggish struct{ context.Context } //nolint:containedctx // it is one

func (s sluggish) Err() error {
	<-time.After(heartbeatInterval * 6 / 10)
	return s.Context.Err()
}

// A follower says how far it is at the same tick at which a pulse is due. A line that is woken for that does not leave
// the pulse out, which would make the follower wake all its directories.
func TestPulseOfALineThatIsWoken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &sender{ctx: sluggish{t.Context()}, wake: make(chan struct{}, 1)}
		l.signal()
		began := time.Now()
		if has := l.awaitItems(); has || time.Since(began) >= 2*heartbeatInterval {
			t.Errorf("items: %t, after %s", has, time.Since(began))
		}
	})
}
