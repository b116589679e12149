package peering

import (
	"context"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// This file supports peers that run a release up to 0.3.0.

// requestJoin sends a join request, and repeats it without the fields that an earlier release rejects:
//
//   - Every release up to 0.3.0 rejects the offer of a pairing key.
//   - Release 0.2.0, which may answer while a cluster is upgraded, rejects the authority. Hellos bring that later.
//   - Release 0.1.0 rejects another pool name. It does not need that name for a receive-only peer, to which it sends no
//     requests.
func requestJoin(ctx context.Context, nc *nats.Conn, r api.JoinRequest) (api.JoinReply, error) {
	reply, err := api.PeerJoin.Call(ctx, api.ToSite(nc), r)
	rejects := func(field string) bool {
		return fault.CodeOf(err) == fault.Usage && strings.Contains(err.Error(), `unknown field "`+field+`"`)
	}
	switch {
	case r.Offer != nil && rpc.IsUnknownField(err):
		r.Offer = nil
		return requestJoin(ctx, nc, r)
	case r.Authority != "" && rejects("authority"):
		r.Authority = ""
		return requestJoin(ctx, nc, r)
	case !rejects("remote_pool"):
		return reply, err
	case r.Direction != events.ReceiveOnly:
		return reply, fault.New(fault.NotReady,
			"its version of Tidemark cannot follow a pool of another name: update it, or only follow it (--direction %s)", events.ReceiveOnly)
	}
	r.RemotePool = ""
	return api.PeerJoin.Call(ctx, api.ToSite(nc), r)
}

// helloDeniedBackoff is how long no hello goes to a site that denies hellos, as release 0.1.0 does. Its NATS server
// logs every attempt.
const helloDeniedBackoff = time.Hour
