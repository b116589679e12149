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

// requestJoin asks another site to admit this site as a peer. If that site runs an earlier release and rejects a field
// as unknown, requestJoin repeats the request without the field:
//
//   - Every release up to 0.3.0 rejects Offer, which proposes a separate login key for this pair of sites.
//   - Release 0.2.0, which may answer while a cluster is being upgraded, rejects Authority. That site gets this site's
//     certificate authority later, from the periodic hello messages.
//   - Release 0.1.0 rejects RemotePool, the pool's different name at this site. It can do without that name only if
//     this site just receives, because it then sends no requests here.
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
