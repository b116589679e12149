package usersync

import (
	"context"
	"fmt"
	"sync/atomic"

	"tidemark/internal/auth/grants"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// Embedded is a NATS server in this process, which starts without users.
type Embedded interface {
	Server
	// SetFirstUsers admits users while the others are not known yet.
	SetFirstUsers(users []grants.User) error
}

// RunEmbedded keeps the users of a node's embedded NATS server in step with the control streams, like [Run], until ctx
// ends. It admits the site's own users before it has read the streams. It also answers [api.AccessAdmitted],
// which asks whether this node's server admits a key.
func RunEmbedded(ctx context.Context, cfg Config, server Embedded, node string) error {
	keptOut, _ := cfg.Guestbook.KeptOut()
	own := cfg.withOwnUsers(nil, keptOut)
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
		a := cfg.admission(*r.users.Load(), q.Key)
		a.Node = node
		a.BuiltIn = builtIn
		return a, nil
	}
	stop, err := rpc.Serve(ctx, cfg.Bus.Conn(), cfg.Log, api.AccessAdmitted.Handle(answer))
	if err != nil {
		return fmt.Errorf("answer requests about keys: %w", err)
	}
	defer stop()
	return Run(ctx, cfg, r)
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
