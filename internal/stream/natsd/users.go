package natsd

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nkeys"

	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/keys"
	"tidemark/internal/stream/natsd/jsfile"
)

// accounts returns the part of the NATS server's configuration that defines its accounts. The [authenticator] admits
// clients, so the server needs no users. Without Config.Auth there is one all the same, which tells clients that they need
// no credentials, and admits those of a server that runs [Alone].
func accounts(cfg Config, own *keys.Key) string {
	const form = `
accounts {
  %s { jetstream: enabled, users: %s }
  SYS { users: [] }
}
system_account: SYS
`
	if cfg.Auth {
		return fmt.Sprintf(form, jsfile.Account, "[]")
	}
	return fmt.Sprintf(form+"no_auth_user: %s\n", jsfile.Account, "[ { nkey: "+own.Public()+" } ]", own.Public())
}

// authenticator admits clients, and tracks their connections. The server's own list of users can also be changed at run
// time ([server.Server.ReloadOptions]), but after any such change JetStream's requests briefly find no responder, and a
// service that is just starting would fail.
type authenticator struct {
	own    string // the public key of the process itself, which may do everything
	member string // that of the [Member], in the system account; empty for a single server
	// keyless is set for a server that asks for no key.
	keyless userCheck

	mu     sync.Mutex
	server *server.Server // nil until it runs
	users  map[string]grants.User
	conns  map[uint64]server.ClientAuthentication // by connection id
	// complete is set once users has all users; see Config.UsersPending.
	complete bool
	// changing is held while the users change. That takes a while, and other clients connect meanwhile.
	changing sync.Mutex
}

func newAuthenticator(cfg Config, own *keys.Key) *authenticator {
	a := &authenticator{own: own.Public(), conns: map[uint64]server.ClientAuthentication{}}
	a.users = byKey(cfg.Users)
	a.complete = !cfg.UsersPending
	if !cfg.Auth {
		a.keyless = cfg.LocalUsers.Guard(cfg.Log)
		a.complete = true
	}
	if cfg.member != nil {
		a.member = cfg.member.key.Public()
	}
	return a
}

// attach binds the authenticator to a new server.
func (a *authenticator) attach(s *server.Server) {
	a.changing.Lock()
	defer a.changing.Unlock()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.server = s
	clear(a.conns) // connection ids start over after a restart
}

func byKey(users []grants.User) map[string]grants.User {
	all := map[string]grants.User{}
	for _, u := range users {
		all[u.Key] = u
	}
	return all
}

// Check admits a client connection that has signed the server's nonce with a known key, and gives it that key's account
// and permissions. At a server that asks for no key, it gives all permissions to an admitted user's connection that shows
// no credentials. It implements [server.Authentication].
func (a *authenticator) Check(c server.ClientAuthentication) bool {
	opts := c.GetOpts()
	if c.Kind() != server.CLIENT || (a.keyless != nil && !a.keyless.Check(c)) {
		return false
	}
	anonymous := a.keyless != nil && cmp.Or(opts.Nkey, opts.Username, opts.Password, opts.Token) == ""
	if !anonymous && !signed(opts.Nkey, opts.Sig, c.GetNonce()) {
		return false
	}

	if srv := a.undecided(opts.Nkey); srv != nil {
		// A client takes a refusal as final, and a gateway then fails its guests. After a closed connection it tries again,
		// or tries another node. The server cannot send its refusal over a connection that is closed.
		_ = srv.DisconnectClientByID(c.GetID()) // fails only if it is closed already
		return false
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	if a.server != nil && !anonymous && opts.Nkey == a.member {
		c.RegisterUser(&server.User{Account: a.server.SystemAccount()})
		return true
	}
	u, known := a.users[opts.Nkey]
	unlimited := anonymous || opts.Nkey == a.own
	admitted := known || unlimited
	if a.server == nil || !admitted {
		return false
	}
	acc, err := a.server.LookupAccount(jsfile.Account)
	if err != nil {
		return false
	}
	if unlimited {
		c.RegisterUser(&server.User{Account: acc})
		return true
	}
	c.RegisterUser(&server.User{Account: acc, Permissions: permissions(u.Of(opts.Name))})
	a.pruneClosed()
	a.conns[c.GetID()] = c
	return true
}

// undecided checks whether it is too early to refuse an unknown key, because the list of users is not complete yet. If
// so, it returns the server, which the caller needs to drop the connection without a refusal. Otherwise it returns nil.
// On a starting cluster node, the list stays incomplete until the node has found a quorum.
func (a *authenticator) undecided(key string) *server.Server {
	a.mu.Lock()
	defer a.mu.Unlock()
	_, isUser := a.users[key]
	known := isUser || key == a.own || key == a.member
	if known || a.complete {
		return nil
	}
	return a.server
}

// pruneClosed removes closed connections from a.conns; the server does not report when a connection closes. It scans
// only when more than half of the entries are closed, which keeps the average cost per connection low. The caller holds
// a.mu.
func (a *authenticator) pruneClosed() {
	if len(a.conns) <= 2*a.server.NumClients() {
		return
	}
	for id := range a.conns {
		if a.server.GetClient(id) == nil {
			delete(a.conns, id)
		}
	}
}

// signed reports whether signature is the given key's signature of the server's nonce.
func signed(key, signature string, nonce []byte) bool {
	public, err := nkeys.FromPublicKey(key)
	if err != nil || len(nonce) == 0 {
		return false
	}
	raw, err := base64.RawURLEncoding.DecodeString(signature)
	if err != nil {
		raw, err = base64.StdEncoding.DecodeString(signature) // nats-server accepts this encoding too
	}
	return err == nil && public.Verify(nonce, raw) == nil
}

// permissions converts a grant to the NATS server's form. To the server, an empty allow list means "allow everything",
// so an empty list in the grant becomes an explicit denial of all subjects.
func permissions(g grants.Grant) *server.Permissions {
	p := &server.Permissions{
		Publish:   &server.SubjectPermission{Allow: slices.Clone(g.Publish), Deny: slices.Clone(g.DenyPublish)},
		Subscribe: &server.SubjectPermission{Allow: slices.Clone(g.Subscribe)},
	}
	for _, list := range []*server.SubjectPermission{p.Publish, p.Subscribe} {
		if len(list.Allow) == 0 {
			list.Deny = []string{">"}
		}
	}
	return p
}

// SetUsers sets the users that are admitted, besides the process's own. Connections of remaining users continue with
// their new grants; those of removed users are closed at once. So are connections with a subscription that is no longer
// granted, because it would keep receiving. Their clients reconnect by themselves.
func (s *Server) SetUsers(users []grants.User) error {
	if !s.cfg.Auth {
		return nil
	}
	return s.auth.set(byKey(users), true)
}

// SetFirstUsers admits the users that are known so far, on a server that has started with Config.UsersPending. Until
// [Server.SetUsers] supplies the full list, a client with an unknown key is disconnected instead of refused, so that it
// tries again.
func (s *Server) SetFirstUsers(users []grants.User) error {
	if !s.cfg.Auth {
		return nil
	}
	return s.auth.set(byKey(users), false)
}

// set replaces the admitted users, and applies the change to the open connections. A connection is closed if its user
// was removed, or if it has a subscription that is no longer allowed. Any other connection continues with its new
// permissions. complete says whether users is the full list, so that unknown keys may be refused.
func (a *authenticator) set(users map[string]grants.User, complete bool) error {
	a.changing.Lock()
	defer a.changing.Unlock()
	a.mu.Lock()
	before := a.users
	// Only the connections that exist now need an update. Check gives later ones their permissions from the new list.
	conns := maps.Clone(a.conns)
	a.users = users
	a.complete = complete
	a.mu.Unlock()

	actions := map[connection]action{} // cached, because many connections may have the same key and name
	var failed error
	for id, c := range conns {
		conn := connection{c.GetOpts().Nkey, c.GetOpts().Name}
		next, known := actions[conn]
		if !known {
			next = conn.action(before, users)
			actions[conn] = next
		}
		if next == narrowed {
			next = a.actionOnNarrowed(id, users[conn.key].Of(conn.name))
		}
		switch next {
		case unchanged:
		case updateGrant:
			c.RegisterUser(&server.User{Permissions: permissions(users[conn.key].Of(conn.name))}) // it stays in its account
		default:
			// A connection that has closed by itself meanwhile is no failure.
			if err := a.server.DisconnectClientByID(id); err != nil && a.server.GetClient(id) != nil {
				failed = errors.Join(failed, fmt.Errorf("close a connection of %s: %w", conn.key, err))
			}
		}
	}
	return failed
}

// connection is the key and the connection name with which a client connected.
type connection struct{ key, name string }

// action is what a change of users does to a connection.
type action int

const (
	disconnect action = iota
	unchanged
	updateGrant // its grant changes
	narrowed    // it may subscribe to less than before: its subscriptions decide
)

// action returns what to do with an open connection when the users change from before to after. narrowed means that the
// connection has lost the permission to subscribe to some subject, so the caller must check its actual subscriptions.
func (c connection) action(before, after map[string]grants.User) action {
	user, known := after[c.key]
	was := before[c.key].Of(c.name)
	is := user.Of(c.name)
	switch {
	case !known:
		return disconnect
	case reflect.DeepEqual(was, is):
		return unchanged
	case includes(is.Subscribe, was.Subscribe):
		return updateGrant
	}
	return narrowed
}

// actionOnNarrowed decides about a connection whose user may now subscribe to fewer subjects. It returns disconnect if
// the connection has a subscription that grant no longer allows, because the server would keep delivering to it.
// Otherwise it returns updateGrant. So a peer that follows a thousand directories is not disconnected just because one
// of them is removed.
func (a *authenticator) actionOnNarrowed(id uint64, grant grants.Grant) action {
	found, err := a.server.Connz(&server.ConnzOptions{CID: id, Subscriptions: true})
	if err != nil || len(found.Conns) != 1 {
		return disconnect
	}
	for _, subject := range found.Conns[0].Subs {
		if !slices.ContainsFunc(grant.Subscribe, func(granted string) bool { return covers(granted, subject) }) {
			return disconnect
		}
	}
	return updateGrant
}

// covers reports whether a granted subject includes another. It handles only equality and a final ">".
func covers(granted, subject string) bool {
	below, wild := strings.CutSuffix(granted, ">")
	return granted == subject || (wild && strings.HasPrefix(subject, below))
}

// includes reports whether every element of some is in all.
func includes(all, some []string) bool {
	has := make(map[string]bool, len(all))
	for _, s := range all {
		has[s] = true
	}
	return !slices.ContainsFunc(some, func(s string) bool { return !has[s] })
}
