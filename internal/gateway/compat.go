package gateway

import (
	"context"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// This file supports owners of release 0.2.0.

// probeByAttach replaces a probe with an attach that is closed at once. Release 0.2.0 rejects probes, and returns its
// history only to a client that attaches.
func (l *link) probeByAttach(ctx context.Context, at *route, name events.DirectoryName, req api.AttachRequest, s api.AttachState) (api.AttachReply, error) {
	s.Line, s.Joined = req.State.Line, req.State.Joined
	req.State = s
	conn, reply, err := l.attach(ctx, at, name, req)
	if err == nil {
		conn.Close()
	}
	return reply, err
}
