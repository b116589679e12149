package main

import (
	"context"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// Loss is what a forced promotion discards: the entries that the former primary had logged at the last contact, and
// that have not arrived here.
type Loss struct {
	Entries uint64  `json:"entries"`
	Bytes   uint64  `json:"bytes"`
	Seconds float64 `json:"seconds"` // from the newest entry here to the newest there
	Heard   float64 `json:"heard_seconds_ago"`
	// Known is false if there has been no contact with a primary, or no host here answered.
	Known bool   `json:"known"`
	Site  string `json:"site,omitempty"` // the former primary
	// Doubtful is set if the promotion will probably be refused, in which case nothing is lost. Policy decides, because
	// another node may have a complete copy.
	Doubtful bool `json:"-"`
}

// String describes the loss for the operator.
func (l Loss) String() string {
	if !l.Known {
		return "forced: gives up what the other site has logged and this one has not; how much is not known here"
	}
	return fmt.Sprintf("forced: gives up %d entries (%s, %s) that site %s had logged when last heard %s ago",
		l.Entries, overview.Size(l.Bytes), overview.Seconds(l.Seconds), l.Site, overview.Seconds(l.Heard))
}

// PromotionLoss returns how far a replica lags its primary's last known position. It returns nil if the directory is
// not a replica, which the promotion itself then reports.
func (s *Client) PromotionLoss(ctx context.Context, name events.DirectoryName) *Loss {
	// Policy gets a longer timeout than the host, because the promotion has to wait for policy anyway.
	resolving, resolved := context.WithTimeout(ctx, s.cfg.Timeouts.Settle)
	d, err := s.Resolve(resolving, name)
	resolved()
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeouts.Loss)
	defer cancel()
	for err == nil && d.Role != events.Slave && d.State != overview.Mapped { // a refused promotion is being undone
		if !wait.Sleep(ctx, RetryDelay) {
			return &Loss{}
		}
		d, err = s.Resolve(ctx, name)
	}
	if err != nil {
		return &Loss{Doubtful: true}
	}
	if d.Role != events.Slave {
		return nil
	}
	status, err := CallHost[api.Status](ctx, s, d, api.DirectoryStatus, api.Nothing{})
	if err != nil || status.Ahead == nil || status.Unpromotable {
		return &Loss{Doubtful: true}
	}
	if !status.Ahead.Known {
		return &Loss{}
	}
	ahead := status.Ahead
	return &Loss{
		Entries: ahead.Entries, Bytes: ahead.Bytes, Seconds: ahead.Seconds,
		Heard: max(0, time.Since(ahead.Heard.Time()).Seconds()), Site: ahead.Site, Known: true,
	}
}
