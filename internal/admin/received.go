package admin

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

// AwaitReceived waits until a replica has every change that its primary made up to a time. If the primary is silent, or
// the timeout passes first, it returns an error that says how far the replica has come. It leaves all other obstacles to
// [Client.FindMoment], which explains them.
func (c *Client) AwaitReceived(ctx context.Context, d api.Directory, when events.Instant, timeout time.Duration) error {
	if when == 0 || d.Role == events.Master {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var lacking error
	for {
		s, err := api.DirectoryStatus.Call(ctx, c.HostUnlessStalled(d), api.Nothing{})
		if err != nil {
			return lacking
		}
		until := receivedUntil(s, laterClock(s, time.Now()))
		if when <= until {
			return nil
		}
		lacking = fault.New(fault.NotFound, "the replica of %s here may lack the changes after %s; `--at now` takes the newest state that it has",
			d.Name, until.Time().Local().Format(time.RFC3339))
		if s.Lag.SilentFor > 0 || !wait.Sleep(ctx, RetryDelay) {
			return lacking
		}
	}
}

// receivedUntil returns the time up to which a replica's journal has all changes of its primary.
func receivedUntil(s api.Status, now time.Time) events.Instant {
	silence := s.Lag.Seconds
	if s.Lag.Entries > 0 {
		// A delayed replica receives what it does not apply yet. One that is halted does not say for how long.
		hasAll := s.Position.Entries >= s.Applied.Entries+s.Lag.Entries
		if !hasAll || s.State != api.Replaying {
			return s.Position.Time
		}
		silence = s.Lag.SilentFor
	}
	heard := now.Add(-max(time.Duration(silence*float64(time.Second)), api.SilenceGrace))
	return max(s.Position.Time, events.InstantOf(heard))
}
