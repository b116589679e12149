package natsd

import (
	"context"
	"encoding/json"
	"maps"
	"reflect"
	"sync"
	"time"
	"unsafe" // also for go:linkname

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"tidemark/internal/base/wait"
	"tidemark/internal/stream/natsd/jsfile"
)

// A member that was frozen or cut off may return to a site that has continued without its writes. Its votes, and the appends
// of its services, would then mix two histories. Every return needs new routes. So a new route carries only the members' own
// requests, until the members at its two ends have compared their stamps.

const (
	// compareSubject is followed by the [jsfile.PeerID] of the member that answers. Unlike a roll call, the request never
	// waits for one that counts streams.
	compareSubject = "tidemark.member.compare."
	// compareDelayMin is the first delay before a member looks for a new route again, or repeats its request. It doubles up
	// to routePingInterval.
	compareDelayMin = 5 * time.Millisecond
)

// closedRoute returns the permissions with which a route begins. A server tells the other end only of the subscriptions
// that it may import, and so receives no other messages.
func closedRoute() *server.RoutePermissions {
	return &server.RoutePermissions{
		Import: &server.SubjectPermission{Allow: []string{"tidemark.member.>", nats.InboxPrefix + ">", "$SYS.>"}},
	}
}

// route is a connection of one run of the member's server.
type route struct {
	server *server.Server
	id     uint64
}

// watchRoutes opens each new route as soon as it may, until ctx ends.
func (m *Member) watchRoutes(ctx context.Context) {
	var opening sync.WaitGroup
	defer opening.Wait()
	known := map[route]context.CancelFunc{}
	for delay := compareDelayMin; ctx.Err() == nil; {
		srv := m.srv()
		gone := maps.Clone(known)
		all, _ := srv.Routez(nil) // it returns no error
		for _, info := range all.Routes {
			r := route{srv, info.Rid}
			delete(gone, r)
			if known[r] != nil {
				continue
			}
			exists, end := context.WithCancel(ctx)
			known[r] = end
			opening.Go(func() {
				// A server whose own routes begin open has neither JetStream nor services, is growing into a cluster, or is of release 0.6.0.
				if info.Import == nil || m.awaitOneHistory(exists, info.RemoteName) {
					r.open(info.RemoteID)
				}
			})
		}
		for r, end := range gone {
			end()
			delete(known, r)
		}

		select {
		case <-m.routeBegun: // the server lists the route only after its handshake
			delay = compareDelayMin
		case <-time.After(delay):
			delay = min(2*delay, routePingInterval)
		case <-ctx.Done():
		}
	}
}

// awaitOneHistory compares stamps with another member until neither store is older or has diverged. It returns false if ctx
// ends first.
func (m *Member) awaitOneHistory(ctx context.Context, node string) bool {
	agreed := make(chan struct{}, 1)
	compare := func(msg *nats.Msg) {
		var other report
		if json.Unmarshal(msg.Data, &other) != nil { // that member does not listen yet
			return
		}
		m.hear(other)
		if (roll{other, m.voter.report()}).shareHistory() {
			wait.Wake(agreed)
		} else {
			m.voter.reviewSoon()
		}
	}
	sub, err := m.system.Subscribe(m.system.NewInbox(), compare)
	if err != nil { // the member is stopping
		return false
	}
	defer func() { _ = sub.Unsubscribe() }() // fails only with the connection

	for delay := compareDelayMin; ; delay = min(2*delay, routePingInterval) {
		if request, err := json.Marshal(m.withNews(rollCall{})); err == nil {
			_ = m.system.PublishRequest(compareSubject+jsfile.PeerID(node), sub.Subject, request) // it is repeated
		}
		select {
		case <-agreed:
			return true
		case <-time.After(delay):
		case <-ctx.Done():
			return false
		}
	}
}

// sendSubscriptions tells the other end of a route of the server's subscriptions: those of one account, or else those of all
// accounts that use this place in the pool of routes. The caller holds the server's lock.
//
//go:linkname sendSubscriptions github.com/nats-io/nats-server/v2/server.(*Server).sendSubsToRoute
func sendSubscriptions(s *server.Server, route unsafe.Pointer, place int, account string)

// open lets the route to the server with the id remote carry all messages, unless the route has ended. The server's own way to
// change permissions is a reload, which concerns all routes, and interrupts JetStream.
func (r route) open(remote string) {
	mu := privateField[sync.RWMutex](r.server, "mu")
	mu.Lock()
	defer mu.Unlock()
	openIfMeant := func(field reflect.Value, place int, account string) {
		if !field.IsValid() || field.IsNil() {
			return
		}
		c, ok := reflect.TypeAssert[server.ClientAuthentication](reflect.NewAt(field.Type().Elem(), field.UnsafePointer()))
		if ok && c.GetID() == r.id {
			c.RegisterUser(&server.User{}) // a user without permissions has no limits
			sendSubscriptions(r.server, field.UnsafePointer(), place, account)
		}
	}

	fields, key := reflect.ValueOf(r.server).Elem(), reflect.ValueOf(remote)
	for account, routes := range fields.FieldByName("accRoutes").Seq2() {
		openIfMeant(routes.MapIndex(key), -1, account.String())
	}
	if pool := fields.FieldByName("routes").MapIndex(key); pool.IsValid() {
		for place := range pool.Len() {
			openIfMeant(pool.Index(place), place, "")
		}
	}
}
