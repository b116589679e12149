package journal

import (
	"time"

	"tidemark/events"
)

const (
	// idleGapMax caps the time that counts between two checks. A longer gap means that this process was suspended or the
	// log was unreachable.
	idleGapMax = 10 * time.Second
	// idleStoreInterval is how much idle time accumulates before it is stored in POSITIONS, from where the next opening or
	// the next owner continues to count.
	idleStoreInterval = time.Hour
	// idleStoreDivisor shortens that interval to a fraction of the idle limit, if the limit is short.
	idleStoreDivisor = 16
	// returnGrace is how long after an opening the journal waits for a client that already lags too far. The client may be
	// about to reconnect, as after a power cut at both sites.
	returnGrace = 15 * time.Minute
)

// idleClock measures how long a lagging client has committed nothing. It never compares wall-clock readings: only time
// counts during which this node owned the directory and monitored its clients. It cannot distinguish a client that is
// switched off from one whose link is down.
type idleClock struct {
	mark    events.Mark // with at, the client's last report
	at      events.Instant
	checked time.Time // time of the last count, with a monotonic reading
	counted time.Duration
	stored  time.Duration // the part of counted that is in POSITIONS
}

// count advances the clock to now. lacks reports whether the client has anything to commit.
func (a *idleClock) count(f events.PositionCommitted, lacks bool, now time.Time) {
	switch {
	case a.checked.IsZero() || a.mark != f.Mark || a.at != f.At:
		*a = idleClock{mark: f.Mark, at: f.At, counted: f.Idle, stored: f.Idle}
	case !lacks:
		a.counted = 0
	default:
		a.counted += min(now.Sub(a.checked), idleGapMax)
	}
	a.checked = now
}

// worthStoring reports whether enough time has accumulated since it was last stored.
func (a *idleClock) worthStoring(limit time.Duration) bool {
	step := idleStoreInterval
	if limit > 0 {
		step = min(step, limit/idleStoreDivisor)
	}
	return a.counted-a.stored >= step
}

// mayReturn reports whether a client that lags too far still gets time to reconnect. It does if the directory has been
// open only briefly, and the journal has space for as many bytes again as were written since.
func mayReturn(open time.Duration, written, held, bound uint64) bool {
	return open < returnGrace && (bound == 0 || written <= bound-min(held, bound))
}
