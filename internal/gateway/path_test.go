package gateway

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

func serveAt(t *testing.T, nc *nats.Conn, handlers ...rpc.Handler) {
	t.Helper()
	stop, err := rpc.Serve(t.Context(), nc, slog.New(slog.DiscardHandler), handlers...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(stop)
}

// ownerOf answers the probes of a directory with a tag, or with err.
func ownerOf(id events.DirectoryID, tag events.Tag, err error) rpc.Handler {
	return api.ClientAttach.Handle(id, func(context.Context, api.AttachRequest) (api.AttachReply, error) {
		return api.AttachReply{State: api.AttachState{Seen: events.At(tag, 1)}}, err
	})
}

func pathThrough(nc *nats.Conn) *path {
	p := &path{site: &site{}}
	p.conn.Store(nc)
	return p
}

func TestSlowProbeDoesNotMoveAnAttachedLink(t *testing.T) {
	t.Parallel()
	nc := sitetest.Start(t, "east").Bus.Conn()
	serveAt(t, nc, ownerOf("lapsed", 0, fault.New(fault.NoQuorum, "no quorum")))
	if _, err := nc.SubscribeSync(api.HostSubject("silent", api.ClientAttach)); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		owner           events.DirectoryID
		attached, other events.Tag
		moves           bool
	}{
		{"silent", 10, 10, false},
		{"silent", 10, 20, true},
		{"silent", 0, 10, true}, // the heartbeats have ended too
		{"lapsed", 10, 10, true},
	} {
		p, timeout := pathThrough(nc), time.Minute
		if p.attached.Store(uint32(c.attached)); c.owner == "silent" {
			timeout = time.Millisecond
		}
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		if moves := p.givesWay(ctx, c.other, events.DirectoryName{}, c.owner); moves != c.moves {
			t.Errorf("%+v: the link moves: %v", c, moves)
		}
		cancel()
	}
}
