package bus

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

const (
	// pinnedServersMax bounds the servers that a pin remembers. A server has a new id at each start.
	pinnedServersMax = 32
	// learnInterval is how often a connection asks a site that has not said yet which one it is.
	learnInterval = time.Second
	// permissionIntervalMax is the longest pause before a denied subscription is tried again.
	permissionIntervalMax = time.Minute
	// poolsMessage is the subject of the request for one message of POOLS.
	poolsMessage = jetstream.DefaultAPIPrefix + "STREAM.MSG.GET." + events.StreamPools
)

var (
	// ErrOtherSite is wrapped in the error of a connection that has reached the wrong site.
	ErrOtherSite = errors.New("another site")
	// ErrUnknownSite is wrapped in the error of a connection whose server has not told its site.
	ErrUnknownSite = errors.New("which site answers at this address is not known")
)

// Pin keeps connections at one site, because an address may lead to another site at any time.
//
// A connection's first server is asked before the caller gets the connection. Any later server is asked over a separate
// connection, before the main one logs in (pinguard.go): the client library would repeat its subscriptions and send its
// buffered messages at once. A server that has answered is recognised by its id, and is not asked again.
//
// The zero value takes the site of its first answer. A nil Pin checks nothing.
type Pin struct {
	// ReadsPools is set if the connections' key may read POOLS. They then need no running service to tell the site.
	ReadsPools bool

	mu      sync.Mutex
	site    api.Identity // zero until it is known
	key     string       // the public key with which site was learned; empty if there was none, or site was given
	servers []string     // the ids of the servers that belong to site, oldest first
}

// PinTo returns a pin for the site with a UUID. If that is empty, the pin takes the site of its first answer.
func PinTo(uuid string) *Pin { return &Pin{site: api.Identity{UUID: uuid}} }

// Set names the site, for a process that has created it or read its identity.
func (p *Pin) Set(site api.Identity) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.site = site
}

// Site returns the site, which is zero until it is known.
func (p *Pin) Site() api.Identity {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.site
}

// admits reports whether a connection may use a server without asking it.
func (p *Pin) admits(server string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.site.UUID == "" || slices.Contains(p.servers, server)
}

// followKey forgets the site if it was learned with another key. By giving a running process the key of a new site,
// as after a lost site was built again, an operator has chosen that site.
func (p *Pin) followKey(key string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.key != "" && p.key != key {
		p.site = api.Identity{}
		p.key = ""
		p.servers = nil
	}
}

// note checks the answer of a server, which was asked with key. A zero answer stands for a site that only its key
// vouches for.
func (p *Pin) note(server, key string, answer api.Identity) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.site.UUID == "":
		p.site = answer
		p.key = key
	case answer.UUID == p.site.UUID:
		p.site = answer // it may have lacked the name
	case answer.UUID != "":
		return fault.New(fault.Denied, "%w (%.64q, %.64s) answers at this address, in place of site %s",
			ErrOtherSite, answer.Name, answer.UUID, p.site.UUID)
	}
	if server != "" && !slices.Contains(p.servers, server) {
		p.servers = append(p.servers, server)
		p.servers = p.servers[max(len(p.servers)-pinnedServersMax, 0):]
	}
	return nil
}

// Reach is [Reach] for a connection that stays at the pin's site. So do its detours.
func (p *Pin) Reach(url string, options ...nats.Option) (*nats.Conn, error) {
	nc, _, err := p.reach(Config{URL: url, Log: slog.New(slog.DiscardHandler)}, options)
	return nc, err
}

// reach connects to cfg.URL with options, and returns the connection's guard too. That is nil if p is.
func (p *Pin) reach(cfg Config, options []nats.Option) (*nats.Conn, *guard, error) {
	if p == nil {
		nc, err := Reach(cfg.URL, options...)
		return nc, nil, err
	}
	g := &guard{pin: p, log: cfg.Log}
	nc, err := Reach(cfg.URL, append(slices.Clip(options), g.install)...)
	if err != nil {
		return nil, nil, err
	}
	checked := g.armed.Swap(true)
	if cfg.Creds != "" {
		p.followKey(g.options.Nkey)
	}
	g.noteTLS(nc)
	switch {
	case p.Site().UUID == "":
		go g.learn(nc) // a command that ends soon must not wait for a site that is down
	case !checked && !p.admits(nc.ConnectedServerId()):
		if err := g.check(nc); err != nil {
			nc.Close()
			return nil, nil, err
		}
	}
	return nc, g, nil
}

// learn asks a connection's server which site it belongs to, until the pin knows its site or the connection is closed.
func (g *guard) learn(nc *nats.Conn) {
	answered := "" // a server that has not told its site, and never will
	for !nc.IsClosed() && g.pin.Site().UUID == "" {
		if server := nc.ConnectedServerId(); server != "" && server != answered && g.check(nc) == nil {
			answered = server
			continue
		}
		time.Sleep(learnInterval)
	}
}

// check asks a connection's server which site it belongs to, and fails unless that is the pin's.
func (g *guard) check(nc *nats.Conn) error {
	server := nc.ConnectedServerId()
	g.noteTLS(nc)
	answer, err := g.ask(nc)
	switch {
	case fault.CodeOf(err) == fault.Denied:
		// Release 0.6.0 does not permit the question. It has admitted the key, which must do.
	case err != nil:
		return fault.New(fault.Timeout, "%w: %w", ErrUnknownSite, err)
	}
	if now := nc.ConnectedServerId(); now != server && now != "" {
		return fault.New(fault.Timeout, "%w: %w", ErrUnknownSite, nats.ErrDisconnected)
	}
	return g.pin.note(server, g.options.Nkey, answer)
}

// ask returns the site of a connection's server. The site's processes answer also without a quorum. POOLS answers while
// none of them is connected, as after an external server has restarted.
func (g *guard) ask(nc *nats.Conn) (api.Identity, error) {
	watched := g.denials.Watch(context.Background())
	ctx, cancel := context.WithTimeout(watched, g.options.Timeout)
	defer cancel()
	var site api.Identity
	err := rpc.Call(ctx, nc, api.SiteIdentity.Subject(), api.Nothing{}, &site, rpc.Options{Direct: true})
	mayRead := g.pin.ReadsPools || g.options.Nkey == ""
	if err == nil || !mayRead {
		return site, err
	}
	ctx, cancel = context.WithTimeout(watched, g.options.Timeout)
	defer cancel()
	g.reading.Add(1)
	defer g.reading.Add(-1)
	return readIdentity(ctx, nc)
}

// readIdentity reads a site's identity from POOLS. All valid messages on its subject name the same site, so the first
// one stands in for a last one that is malformed.
func readIdentity(ctx context.Context, nc *nats.Conn) (api.Identity, error) {
	subject := strconv.Quote((&events.SiteNumbered{}).Subject())
	for _, query := range []string{`{"last_by_subj":` + subject + `}`, `{"seq":1,"next_by_subj":` + subject + `}`} {
		data, err := rpc.Raw(ctx, nc, poolsMessage, []byte(query))
		if err != nil {
			return api.Identity{}, err
		}
		var reply struct {
			Error   *jetstream.APIError   `json:"error"`
			Message struct{ Data []byte } `json:"message"`
		}
		if err := json.Unmarshal(data, &reply); err != nil {
			return api.Identity{}, fmt.Errorf("read stream %s: %w", events.StreamPools, err)
		}
		if reply.Error != nil {
			return api.Identity{}, fmt.Errorf("read stream %s: %w", events.StreamPools, reply.Error)
		}
		fact, _ := events.Unmarshal(reply.Message.Data) // nil if it is malformed
		if f, ok := fact.(*events.SiteNumbered); ok {
			return api.Identity{UUID: f.Site, Name: f.Name}, nil
		}
	}
	return api.Identity{}, fmt.Errorf("stream %s names no site: %w", events.StreamPools, events.ErrCorrupt)
}

// Pin returns the pin of the bus's connection, or nil.
func (b *Bus) Pin() *Pin { return b.cfg.Pin }

// Site returns the site of a bus that has a [Pin], and asks for it unless the pin knows it. It is zero if the site has
// not told it.
func (b *Bus) Site() api.Identity {
	if b.cfg.Pin.Site().UUID == "" {
		_ = b.guard.check(b.nc) // the result shows a failure
	}
	return b.cfg.Pin.Site()
}

// ServeIdentity answers [api.SiteIdentity] until ctx ends, and closes permitted once it does.
//
// An external server denies the subscription until a gate of this release has written its users, and a denied
// subscription does not come back by itself. So ServeIdentity tries again, and permitted also says that the connection
// has this release's other permissions.
func (b *Bus) ServeIdentity(ctx context.Context, site api.Identity) (permitted <-chan struct{}) {
	done := make(chan struct{})
	handler := api.SiteIdentity.Handle(func(context.Context, api.Nothing) (api.Identity, error) { return site, nil })
	try := func() bool {
		before := b.nc.LastError()
		stop, err := rpc.Serve(ctx, b.nc, b.log, handler)
		if err != nil {
			return false
		}
		// The server sends a denial before it answers the flush with which Serve ends.
		if last := b.nc.LastError(); denies(last, handler.Subject) && !errors.Is(last, before) {
			stop()
			return false
		}
		context.AfterFunc(ctx, stop)
		close(done)
		return true
	}
	if !try() {
		go func() {
			backoff := wait.Backoff{First: connectDelay, Max: permissionIntervalMax}
			for served := false; !served && wait.Sleep(ctx, backoff.Next()); {
				served = try()
			}
		}()
	}
	return done
}

// denies reports whether err is a server's refusal of a subject.
func denies(err error, subject string) bool {
	return errors.Is(err, nats.ErrPermissionViolation) && strings.Contains(err.Error(), strconv.Quote(subject))
}
