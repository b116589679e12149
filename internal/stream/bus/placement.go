package bus

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
)

// A cluster places a new stream on a server that is down only if its leader has seen that server run. So two of three
// nodes that have started without the third can delete a journal, but not create it again.

// trialPrefix begins the name of an empty stream that exists for a moment, to see whether streams can be created.
const trialPrefix = "TIDEMARK_TRIAL_"

// A server that has just returned takes requests before the cluster's leader has its report, without which the leader
// places nothing there.
const (
	// rejoinTimeout is how long the creation of a stream waits for any server that counts as offline.
	rejoinTimeout = 3 * time.Second
	// reportTimeout is how long it waits if all servers are connected. A report can be lost with a broken connection, and
	// NATS sends the next one within 10 s.
	reportTimeout = 11 * time.Second
	// rejoinInterval is the pause between the attempts.
	rejoinInterval = 300 * time.Millisecond
)

// mayBeRejoining reports whether the creation of a stream should go on waiting for a server that counts as offline. A
// server that is really down must not hold the error back until the operator's command has timed out.
func (b *Bus) mayBeRejoining(ctx context.Context, waited time.Duration) bool {
	if waited <= rejoinTimeout {
		return true
	}
	others, err := b.otherServers(ctx, events.StreamPools)
	// A killed server is not listed as offline for a long time, but it sends no heartbeats.
	isSilent := func(p *jetstream.PeerInfo) bool { return !p.Current || p.Active > rejoinTimeout }
	allConnected := err == nil && !slices.ContainsFunc(others, isSilent)
	return allConnected && waited <= reportTimeout
}

// otherServers returns the servers of a stream besides its leader.
func (b *Bus) otherServers(ctx context.Context, stream string) ([]*jetstream.PeerInfo, error) {
	s, err := b.js.Stream(ctx, stream)
	if err != nil {
		return nil, fmt.Errorf("look at stream %s: %w", stream, streamError(err))
	}
	if cluster := s.CachedInfo().Cluster; cluster != nil {
		return cluster.Replicas, nil
	}
	return nil, nil
}

// Servers returns the names of the connection's server and of the servers that keep a stream. A name may be repeated.
func (b *Bus) Servers(ctx context.Context, stream string) ([]string, error) {
	s, err := b.js.Stream(ctx, stream)
	if err != nil {
		return nil, fmt.Errorf("look at stream %s: %w", stream, streamError(err))
	}
	names := []string{b.nc.ConnectedServerName()}
	if cluster := s.CachedInfo().Cluster; cluster != nil && cluster.Name != "" {
		names = append(names, cluster.Leader)
		for _, other := range cluster.Replicas {
			names = append(names, other.Name)
		}
	}
	return slices.DeleteFunc(names, func(name string) bool { return name == "" }), nil
}

// LacksServer reports whether the site's cluster is known to be unable to create streams. running is how many of the
// site's nodes run. The cluster can place a new stream on a server that is down only if its leader has seen that server
// run. So LacksServer is true if a node is down and the cluster lists an offline server that it has never seen. It
// changes nothing.
func (b *Bus) LacksServer(ctx context.Context, running int) (bool, error) {
	others, err := b.otherServers(ctx, events.StreamPools)
	// For a server that it has never seen, NATS has a sentence in place of the name. No name has a space.
	unseen := func(p *jetstream.PeerInfo) bool { return p.Offline && strings.Contains(p.Name, " ") }
	someNodeDown := running <= len(others) // others lacks the leader
	return someNodeDown && slices.ContainsFunc(others, unseen), err
}

// CheckReplaceable returns an error if a directory's journal could not be created again after its deletion. That can
// happen while a server of the cluster is down: deleting a stream needs only a majority, but creating one needs enough
// servers that the cluster's leader has seen run.
func (b *Bus) CheckReplaceable(ctx context.Context, name events.DirectoryName, id events.DirectoryID) error {
	if b.Replicas() == 1 {
		return nil
	}
	others, err := b.otherServers(ctx, events.JournalStream(name, id))
	if errors.Is(err, ErrNotFound) { // there is nothing to lose
		return nil
	}
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(others, func(p *jetstream.PeerInfo) bool { return p.Offline }) {
		return nil
	}

	// A server of the journal is offline, so try whether the cluster can create a stream.
	trial := events.Stream{Name: trialPrefix + string(id), MaxBytes: 1}
	// A crash may have left the stream of an earlier trial. Remove it, or this trial would pass without creating one.
	if err := b.RemoveLog(ctx, trial.Name); err != nil {
		return err
	}
	if err := b.EnsureStreams(ctx, []events.Stream{trial}); err != nil {
		return fmt.Errorf("the old copy stays, because the cluster cannot create a new journal: %w", err)
	}
	return b.RemoveLog(ctx, trial.Name)
}
