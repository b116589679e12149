package api

import (
	"context"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/rpc"
)

// StaleNote is in each refusal that a policy service without a quorum derives from its last state.
const StaleNote = "as far as this node knows: the site has no quorum"

// IsStale reports whether a refusal comes from a policy service without a quorum.
func IsStale(err error) bool { return fault.ReasonOf(err) == fault.Stale }

// ProbeQuorum returns nil if a policy service with a quorum answers through a connection. The probe is a request to
// resolve a directory's name, because even the most restricted invited key may send that request. The directory need
// not exist.
func ProbeQuorum(ctx context.Context, nc *nats.Conn) error {
	return probeByResolve(ctx, nc, DirectoryResolve, "probe")
}

// ProbePeerQuorum is [ProbeQuorum] for a connection to a peer. pool is the pool's name there.
func ProbePeerQuorum(ctx context.Context, nc *nats.Conn, pool string) error {
	return probeByResolve(ctx, nc, SharedResolve.At(pool), pool)
}

// probeByResolve returns nil if a policy service with a quorum answers the request resolve for the root of a pool. "Not
// found" is such an answer too. The probe is meant to test the connection's own NATS server, so the request is never
// sent through another server.
func probeByResolve(ctx context.Context, nc *nats.Conn, resolve Request[events.DirectoryName, Directory], pool string) error {
	direct := TargetFunc(func(ctx context.Context, call Call) error {
		call.Exchange = rpc.Query
		call.Direct = true
		return ToSite(nc).Send(ctx, call)
	})
	d, err := resolve.Call(ctx, direct, events.DirectoryName{Pool: pool, Path: "/"})
	switch {
	case d.NoQuorum || IsStale(err):
		return fault.New(fault.NoQuorum, "the node has no quorum")
	case fault.CodeOf(err) == fault.NotFound:
		return nil
	}
	return err
}
