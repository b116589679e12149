package usersync

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"

	"tidemark/internal/auth/grants"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
)

// Embedded is a NATS server in this process, which starts without users.
type Embedded interface {
	Server
	// SetFirstUsers admits users while the others are not known yet.
	SetFirstUsers(users []grants.User) error
}

// RunEmbedded keeps the users of a node's embedded NATS server in step with the control streams, like [Run], until ctx
// ends. It admits own, the site's own users, before it has read the streams. It also answers [api.AccessAdmitted],
// which asks whether this node's server admits a key.
func RunEmbedded(ctx context.Context, b *bus.Bus, server Embedded, site, node string, own []grants.User, log *slog.Logger) error {
	if err := server.SetFirstUsers(own); err != nil {
		return err
	}
	r := &recorder{server: server}
	r.users.Store(&own)
	var builtIn []api.AccessKey
	for _, u := range own {
		builtIn = append(builtIn, api.AccessKey{Name: u.Name, Role: u.Name, Key: u.Key, BuiltIn: true})
	}
	answer := func(_ context.Context, q api.AdmittedRequest) (api.Admitted, error) {
		admitted := slices.ContainsFunc(*r.users.Load(), func(u grants.User) bool { return u.Key == q.Key })
		return api.Admitted{Node: node, Admitted: admitted, BuiltIn: builtIn}, nil
	}
	stop, err := rpc.Serve(ctx, b.Conn(), log, api.AccessAdmitted.Handle(answer))
	if err != nil {
		return fmt.Errorf("answer requests about keys: %w", err)
	}
	defer stop()
	return Run(ctx, b, r, site, own, log)
}

// recorder remembers the users that a server has accepted.
type recorder struct {
	server Server
	users  atomic.Pointer[[]grants.User]
}

// SetUsers implements [Server].
func (r *recorder) SetUsers(users []grants.User) error {
	if err := r.server.SetUsers(users); err != nil {
		return err
	}
	r.users.Store(&users)
	return nil
}
