package follow

import (
	"time"

	"tidemark/internal/proto/api"
)

// catchUpBytesMin is the backlog below which no rate is reported, because the copy catches up almost at once.
const catchUpBytesMin = 1 << 20

// catchUp measures how fast a copy works off its backlog.
type catchUp struct {
	meter *Meter // nil while the backlog is small
	last  uint64 // total bytes received at the last sample
}

// sample records the total bytes received and the bytes not applied yet.
func (c *catchUp) sample(received, backlog uint64, now time.Time) {
	switch {
	case backlog < catchUpBytesMin:
		c.meter = nil
	case c.meter == nil:
		c.meter = newMeter(0, 0, 0, now)
	default:
		c.meter.add(0, received-min(c.last, received), now)
	}
	c.last = received
}

// annotate adds the catch-up rate and the estimated remaining time to l.
func (c *catchUp) annotate(l api.Lag, now time.Time) api.Lag {
	if c.meter == nil || l.Bytes < catchUpBytesMin {
		return l
	}
	if l.Rate = c.meter.progress(now).Rate; l.Rate > 0 {
		l.Left = float64(l.Bytes) / l.Rate
	}
	return l
}
