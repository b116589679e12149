package admin

import (
	"cmp"
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

// AwaitReceived waits until a replica has every change that its primary made up to a time. If the primary is silent, or
// the timeout passes first, it returns an error that says how far the replica has come. An error of [Client.FindMoment]
// explains any other obstacle better.
func (c *Client) AwaitReceived(ctx context.Context, d api.Directory, when events.Instant, timeout time.Duration) error {
	if when == 0 || d.Role == events.Master {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	lacking := fault.New(fault.NotReady, "the replica of %s here does not say which changes it has; repeat the command", d.Name)
	for {
		s, err := api.DirectoryStatus.Call(ctx, c.HostUnlessStalled(d), api.Nothing{})
		if err != nil {
			return lacking
		}
		hostNow := cmp.Or(s.Now, events.InstantOf(time.Now()))
		until := receivedUntil(s, hostNow.Time())
		if when <= until {
			return nil
		}
		lacking = fault.New(fault.NotFound, "the replica of %s here may lack the changes after %s; `--at %v` takes the newest state that it has",
			d.Name, until.Time().Local().Format(time.RFC3339Nano), s.Position.Position)
		if s.Lag.SilentFor > 0 || s.Ended != nil || !wait.Sleep(ctx, RetryDelay) {
			return lacking
		}
	}
}

// receivedUntil returns the time up to which a replica's journal has all changes of its primary.
func receivedUntil(s api.Status, now time.Time) events.Instant {
	var silence float64
	switch {
	case s.Ended != nil: // its primary may have made more changes before the removal
		return s.Position.Time
	case s.Position.Entries < s.Applied.Entries+s.Lag.Entries: // a delayed replica receives what it does not apply yet
		return s.Position.Time
	case s.Lag.Entries == 0 && s.Lag.Seconds > 0: // a paused one reports its silence only here
		silence = s.Lag.Seconds
	case s.Lag.SilentFor > 0 || s.State == api.Replaying:
		silence = s.Lag.SilentFor
	default:
		return s.Position.Time
	}
	silentFor := max(time.Duration(silence*float64(time.Second)), api.SilenceGrace)
	heard := now.Add(-silentFor)
	return max(s.Position.Time, events.InstantOf(heard))
}
