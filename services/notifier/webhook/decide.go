package webhook

import (
	"errors"
	"fmt"
	"math"
	"net/http"
	"time"

	"tidemark/internal/base/wait"
)

// Outcome is the result of one delivery attempt.
type Outcome struct {
	Status     int           // HTTP status; zero if there was no response
	RetryAfter time.Duration // from the response header, or zero
	Err        error         // why there was no response
}

// Accepted reports whether the endpoint has accepted the event.
func (o Outcome) Accepted() bool { return o.Status >= 200 && o.Status < 300 }

// Refused reports whether the failure is a misconfiguration rather than a temporary fault, so that long retries are of
// little use.
func (o Outcome) Refused() bool {
	switch o.Status {
	case 0:
		return errors.As(o.Err, new(*BlockedError))
	case http.StatusRequestTimeout, http.StatusTooEarly, http.StatusTooManyRequests:
		return false
	}
	return o.Status >= 300 && o.Status < 500
}

// String describes the outcome in one line, without the URL.
func (o Outcome) String() string {
	if o.Status == 0 {
		return fmt.Sprint(o.Err)
	}
	return fmt.Sprintf("%d %s", o.Status, http.StatusText(o.Status))
}

// Step is the action after an attempt.
type Step int

// The steps.
const (
	Deliver Step = iota // the event is delivered; continue with the next
	Retry               // retry the event after a delay
	Abandon             // the event becomes a dead letter
)

// Policy bounds the delivery attempts of an event.
type Policy struct {
	First, Last time.Duration // delays, doubling from First to Last
	GiveUp      time.Duration // how long an event is retried; see [Attempts]
	Refusals    int           // consecutive refusals after which an event is abandoned
	// RetryAfterMax bounds the delay that an endpoint may request.
	RetryAfterMax time.Duration
}

// DefaultPolicy returns the production policy.
func DefaultPolicy(giveUp time.Duration) Policy {
	if giveUp <= 0 {
		giveUp = DefaultGiveUp
	}
	return Policy{First: time.Second, Last: 30 * time.Minute, GiveUp: giveUp, Refusals: 8, RetryAfterMax: time.Hour}
}

// Attempts describes the delivery attempts of an event, including the last one.
type Attempts struct {
	Tries    uint64        // from 1
	Refusals int           // consecutive refusals
	Age      time.Duration // since the event was stored or resent (see ageOf); negative if unknown
	Running  time.Duration // since this notifier started
}

// ageOf returns how long ago an event was stored, allowing for a jump of the system clock since this process started.
// wall is the clock's present reading, and steady is what it would read without the jump. It is not known whether the
// jump came before or after the event was stored. So ageOf uses the reading that gives a non-negative age, or the
// shorter age if both readings do.
func ageOf(stored, wall, steady time.Time) time.Duration {
	byWall := wall.Sub(stored)
	bySteady := steady.Sub(stored)
	if byWall < 0 || (bySteady >= 0 && bySteady < byWall) {
		return bySteady
	}
	return byWall
}

// retryPeriod estimates for how long the delivery of an event has been attempted. The event's age would overstate that,
// because it includes jumps of the clock and times in which no notifier ran. So the estimate is this notifier's running
// time or, if that is longer, the sum of the retry delays so far, some of which earlier notifiers may have waited. It
// never exceeds the event's age, if that is known.
func (p Policy) retryPeriod(t Attempts) time.Duration {
	waited := time.Duration(0)
	for n := uint64(1); n < t.Tries && waited < p.GiveUp; n++ {
		waited += p.delay(n) / 4 * 3 // the mean after jitter
	}
	if t.Age < 0 {
		return waited
	}
	return min(t.Age, max(t.Running, waited))
}

// delay returns the longest delay after the n-th attempt.
func (p Policy) delay(n uint64) time.Duration {
	doublings := max(n, 1) - 1
	return wait.Delay(p.First, p.Last, int(min(doublings, math.MaxInt32)))
}

// Decide returns what to do after an attempt to deliver an event to a webhook and, for a retry, how long to wait. The
// delay doubles with each attempt. jitter, from 0 to 1, then scales it to between half and all of that value, so that
// the retries of different endpoints do not coincide. A delay never extends past the time at which the event is given
// up, so that the last attempt happens at that time.
func (p Policy) Decide(o Outcome, t Attempts, jitter float64) (Step, time.Duration) {
	age := p.retryPeriod(t)
	refusedTooOften := o.Refused() && t.Refusals >= p.Refusals
	switch {
	case o.Accepted():
		return Deliver, 0
	case o.Status == http.StatusGone, refusedTooOften, age >= p.GiveUp:
		return Abandon, 0
	}
	delay := p.delay(t.Tries)
	delay = delay/2 + time.Duration(jitter*float64(delay/2))
	delay = max(delay, min(o.RetryAfter, p.RetryAfterMax))
	return Retry, min(delay, p.GiveUp-age)
}
