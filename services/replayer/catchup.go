package replayer

import (
	"time"

	"tidemark/internal/proto/api"
)

// catchUpMin is how many bytes a copy must be behind for its rate to say anything: below that
// it has what there is a moment later.
const catchUpMin = 1 << 20

// catchUp measures how fast a copy works off what it is behind.
type catchUp struct {
	meter *meter // nil: it is not far behind
	last  uint64 // bytes that had come in all
}

// note takes a reading of how many bytes of the history have come, and how many are not applied.
func (c *catchUp) note(came, behind uint64, now time.Time) {
	switch {
	case behind < catchUpMin:
		c.meter = nil
	case c.meter == nil:
		c.meter = newMeter(0, 0, 0, now)
	default:
		c.meter.add(0, came-min(c.last, came), now)
	}
	c.last = came
}

// lag adds to a lag how fast it is worked off, and how long the rest takes.
func (c *catchUp) lag(l api.Lag, now time.Time) api.Lag {
	if c.meter == nil || l.Bytes < catchUpMin {
		return l
	}
	if l.Rate = c.meter.progress(now).Rate; l.Rate > 0 {
		l.Left = float64(l.Bytes) / l.Rate
	}
	return l
}
