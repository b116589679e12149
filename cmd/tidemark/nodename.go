package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/cluster/site"
)

// rollCallTimeout is how long a starting process listens for another process with its node name.
const rollCallTimeout = 500 * time.Millisecond

// claimName rejects a node name that a process with another data folder is using. The site treats the newest process of
// a name as the node, and would assign the other's directories to this one, which has none of their data. The check is
// skipped if this process embeds the only NATS server, because no other can be connected, or if it hosts no
// directories.
func (p *process) claimName(ctx context.Context) error {
	var err error
	if p.dataID, err = site.DataID(p.cfg.data); err != nil {
		return err
	}
	if p.nats != nil && p.member() == nil || !p.cfg.serves(serviceJournal) && !p.cfg.serves(serviceReplayer) {
		return nil
	}
	nc := p.bus.Conn()
	sub, err := nc.SubscribeSync(events.HeartbeatsSubject(p.cfg.node))
	if err != nil {
		return fmt.Errorf("listen for the node %q: %w", p.cfg.node, err)
	}
	defer func() { _ = sub.Unsubscribe() }() // fails only if the connection does
	if err := nc.Publish(events.RollCallSubject, nil); err != nil {
		return fmt.Errorf("call the roll: %w", err)
	}
	listening, cancel := context.WithTimeout(ctx, rollCallTimeout)
	defer cancel()
	for {
		m, err := sub.NextMsgWithContext(listening)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, context.DeadlineExceeded):
			return nil
		case err != nil:
			return fmt.Errorf("listen for the node %q: %w", p.cfg.node, err)
		case p.isNameConflict(m):
			return fault.New(fault.Busy, "node %q of this site runs with another data folder: choose another name with --node", p.cfg.node)
		}
	}
}

// isNameConflict reports whether a heartbeat has this node's name and another data folder. A process that is leaving
// does not count.
func (p *process) isNameConflict(m *nats.Msg) bool {
	fact, err := events.Unmarshal(m.Data)
	h, ok := fact.(*events.Heartbeat)
	return err == nil && ok && h.Node == p.cfg.node && !h.Leaving && h.Data != p.dataID
}
