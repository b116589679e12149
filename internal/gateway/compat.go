package gateway

import (
	"context"
	"strings"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/deviceproto"
)

// This file supports owners and gateways of earlier releases.

// doubtSplitBrain returns err, the error of an attach. But if err is a split brain, and nc leads to a cluster node that
// cannot prove its quorum, it returns NoQuorum instead, so that the link retries. An owner of release 0.3.0 or earlier
// that is cut off from its cluster mistakes the history of the owner that replaced it for a diverged history. If the
// link believed that, it would give up its front log.
func doubtSplitBrain(ctx context.Context, nc *nats.Conn, err error) error {
	if fault.CodeOf(err) != fault.SplitBrain {
		return err
	}
	if nc.ConnectedClusterName() == "" && nc.IsConnected() { // a single node needs no quorum
		return err
	}
	if why := api.ProbeQuorum(ctx, nc); why != nil {
		return fault.New(fault.NoQuorum, "the owner at node %s may have been replaced: %s", nc.ConnectedServerName(), why.Error())
	}
	return err
}

// hasQuorum reports whether the node of a connection proves its quorum. That decides between two owners if one is of
// release 0.2.0, which does not tell its tag.
func hasQuorum(ctx context.Context, nc *nats.Conn) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	return api.ProbeQuorum(ctx, nc) == nil
}

// probeByAttach replaces a probe with an attach that is closed at once. Release 0.2.0 rejects probes, and returns its
// history only to a client that attaches.
func (l *link) probeByAttach(
	ctx context.Context, at *route, name events.DirectoryName, req api.AttachRequest, s api.AttachState,
) (api.AttachReply, error) {
	s.Line = req.State.Line
	s.Joined = req.State.Joined
	req.State = s
	conn, reply, err := l.attach(ctx, at, name, req)
	if err == nil {
		conn.Close()
	}
	return reply, err
}

// inheritsTether decides whether a guest that started under a gateway of release 0.4.0, which had no tethers, may get a
// tether now. The result proven is true if the image is still as the guest has left it. The result writes is true if
// the guest is the image's writer. The parameter now is the owner's description of the image, and found is the image's
// UUID and version at the guest's start.
//
// There are two possible proofs. Either the owner has confirmed the earlier gateway's right to write, and no session
// has used that right since. Or the image has not changed at all.
func (l *link) inheritsTether(h *hold, now clientproto.Opened, found string) (proven, writes bool) {
	image := deviceproto.Reply{Identity: l.identityOf(h), Content: *now.Content}
	keptRight := h.restored && h.mode >= events.Writing
	if keptRight && l.mappedWriter(h) == nil {
		return strings.HasPrefix(found, image.Identity.UUID()), true
	}
	// now.Cleared is the position at which an operator last accepted lost writes of the image. If that is after the
	// image's last change, an equal version does not prove that the image has all that the guest wrote.
	return found == image.Version() && now.Cleared <= image.Content, false
}
