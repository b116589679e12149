// Package restoreguard keeps a revocation from being undone. A restore from a backup rolls the site's keys and its POOLS
// stream (here "the log") back, and a repair may lose messages of the log. Either brings back peers, tokens and keys that
// were removed, and the log itself cannot show that. So this package records, in a file outside the data folder (the
// guestbook), the users that the site admits and how far it has read the log.
//
// If the log does not continue the recorded one, each user in it that the guestbook lacks is kept out, until an operator
// accepts it or removes it again. Users that are added afterwards are admitted as usual.
//
// A snapshot of POOLS carries the chain of the messages that it replaces, so the comparison outlasts a compaction. It
// is impossible only if messages that this node has never read were purged meanwhile; the log is then trusted.
//
// Each node of a cluster, and each gate, has a guestbook of its own. At their start they tell each other which users they
// keep out, because one of them may be new, or may have been down at the revocation. If all guestbooks are lost or damaged,
// the log is trusted. Replicas that are ahead of their primary then show up as a split brain.
package restoreguard

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
)

const (
	// retryDelay is the pause after the log could not be read.
	retryDelay = time.Second
	// shareTimeout bounds the wait for other guestbooks, whose processes may hang.
	shareTimeout = 2 * time.Second
	// gateInterval is how often a gate tells the other guestbooks that it exists.
	gateInterval = 10 * time.Second
)

// Config configures a [Guard].
type Config struct {
	Bus *bus.Bus
	Log *slog.Logger
	// File is the path of the guestbook. Fallback, if set, is the path to use if File is not writable.
	File, Fallback string
	Site, Name     string            // the site's UUID and name
	Node           string            // this node's name
	Own            map[string]string // public keys of the site's own users, by name
	// Renewed are the restored keys of own users that this process has replaced; see [Replaced].
	Renewed []api.Principal
	// Shares is closed once the connection may talk to other guestbooks. It is nil if there can be none.
	Shares <-chan struct{}
	// Gate is set for the guestbook of a gate.
	Gate bool
	// ExternalServers returns the NATS servers whose users only a gate can change. It may be nil, and must not block.
	ExternalServers func() []string
}

// Guard maintains the guestbook, and compares it with the site's log.
type Guard struct {
	cfg      Config
	compared chan struct{} // closed once the log has been compared with the guestbook
	ready    chan struct{} // closed once the other guestbooks have been asked too
	changed  wait.Signal

	mu       sync.Mutex // guards the fields below
	file     string
	book     guestbook
	users    *grants.PeerUsers
	read     uint64 // the last sequence read from POOLS
	chain    events.MessageChain
	current  bool // users reflects the end of POOLS
	wentBack bool // the log does not continue the guestbook's, which has not recorded that yet
	// barred are the users that are kept out. One that has left the log stays here, because package usersync
	// reads the log by itself, and may not have seen that yet.
	barred []api.Principal
}

// New returns a Guard with the guestbook loaded.
func New(cfg Config) *Guard {
	g := &Guard{
		cfg: cfg, file: cfg.File, users: grants.NewPeerUsers(cfg.Name), compared: make(chan struct{}), ready: make(chan struct{}),
	}
	book, err := loadNewest(cfg.File, cfg.Fallback)
	if book.Site == cfg.Site { // or else it belongs to an earlier site in this folder
		g.book = book
	}
	g.book.Site = cfg.Site
	if err != nil {
		g.book.Damaged = err.Error()
		cfg.Log.Error("the guestbook is replaced by a new one: if the site was restored just now, revoked keys are admitted", "error", err)
	}
	g.book.renew(cfg.Renewed)
	g.barred = g.book.replacedAmong(cfg.Own)
	return g
}

// Ready is closed once [Guard.KeptOut] is complete. Until then it lists only the site's own users.
func (g *Guard) Ready() <-chan struct{} { return g.ready }

// KeptOut returns the users that must not be admitted, and a channel that is closed when they may have changed.
func (g *Guard) KeptOut() (users []api.Principal, changed <-chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Clone(g.barred), g.changed.Watch()
}

// KeepsOut reports whether a peer is kept out. Its caller has read the log, so it waits briefly until g has too.
func (g *Guard) KeepsOut(peer events.PeerAdded) bool {
	ctx, cancel := context.WithTimeout(context.Background(), shareTimeout)
	defer cancel()
	wait.Receive(ctx, g.compared)
	users, _ := g.KeptOut()
	return has(users, grants.PrincipalOf(peer))
}

// BroughtBack is like [Guard.KeepsOut], for the reports of other processes' guestbooks.
func BroughtBack(reports []api.AccessReport, peer events.PeerAdded) bool {
	isPeer := func(c api.AccessChange) bool {
		return c.Change != api.AccessMissing && has([]api.Principal{c.Principal}, grants.PrincipalOf(peer))
	}
	return slices.ContainsFunc(reports, func(r api.AccessReport) bool { return slices.ContainsFunc(r.Changes, isPeer) })
}

// Lists reports whether the guestbook has a key as admitted. A revocation outlasts a restore once that is false.
func (g *Guard) Lists(key string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.ContainsFunc(g.book.Guests, func(p api.Principal) bool { return p.Key == key })
}

// Run keeps the guestbook until ctx ends.
func (g *Guard) Run(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return g.share(ctx) })
	for logged := false; ctx.Err() == nil; wait.Sleep(ctx, retryDelay) {
		if err := g.follow(ctx); ctx.Err() == nil && !logged {
			g.cfg.Log.Warn("the admitted users are not recorded until the stream can be read", "error", err)
			logged = true
		}
	}
	return group.Wait()
}

// share exchanges the users that are kept out with the other guestbooks, and answers those that start later. It answers
// before it asks, so that two which start together do not miss each other.
func (g *Guard) share(ctx context.Context) error {
	ready := sync.OnceFunc(func() { close(g.ready) })
	if !wait.Receive(ctx, g.compared) {
		return nil
	}
	select {
	case <-g.cfg.Shares:
	default:
		ready() // a gate gets its permissions only by writing the users
		if !wait.Receive(ctx, g.cfg.Shares) {
			return nil
		}
	}

	nc := g.cfg.Bus.Conn()
	answer := func(_ context.Context, theirs api.KeptOut) (api.KeptOut, error) { return g.adopt(theirs), nil }
	stop, err := rpc.Serve(ctx, nc, g.cfg.Log, api.AccessKeptOut.Handle(answer))
	if err != nil {
		return fmt.Errorf("answer other guestbooks: %w", err)
	}
	defer stop()
	asking, cancel := context.WithTimeout(ctx, shareTimeout)
	defer cancel()
	all, err := api.AccessKeptOut.Call(asking, nc, g.adopt(api.KeptOut{}))
	if err != nil && ctx.Err() == nil {
		g.cfg.Log.Warn("the other guestbooks were not asked which users they keep out", "error", err)
	}
	for _, theirs := range all {
		g.adopt(theirs)
	}
	ready()
	// An acceptance makes the others forget that the site has a gate, which is right only if this one has gone for good.
	for g.cfg.Gate && wait.Sleep(ctx, gateInterval) {
		asking, cancel := context.WithTimeout(ctx, shareTimeout)
		_, _ = api.AccessKeptOut.Call(asking, nc, api.KeptOut{Gate: true}) // the next round tells them again
		cancel()
	}
	<-ctx.Done()
	return nil
}

// adopt keeps out the users that another guestbook keeps out, and returns those of this one.
func (g *Guard) adopt(theirs api.KeptOut) api.KeptOut {
	g.mu.Lock()
	defer g.mu.Unlock()
	firstGate := theirs.Gate && !g.book.Gated
	if len(theirs.Users) > 0 || theirs.Restores > 0 || firstGate {
		g.book.Gated = g.book.Gated || theirs.Gate
		g.book.adopt(theirs, g.cfg.Own)
		g.commit()
	}
	return api.KeptOut{
		Users: slices.Concat(g.book.KeptOut, g.book.Renewed), Gate: g.cfg.Gate,
		Restores: g.book.Restores, Accepted: slices.Clone(g.book.Accepted),
	}
}

// follow reads the stream POOLS from its newest snapshot on, and keeps the admitted users up to date. If a compaction
// purges messages before follow has read them, follow starts again from the snapshot of that compaction.
func (g *Guard) follow(ctx context.Context) error {
	g.mu.Lock()
	g.users = grants.NewPeerUsers(g.cfg.Name)
	g.read = 0
	g.chain = events.MessageChain{}
	g.current = false
	g.mu.Unlock()

	var overtaken error // the gap that ended the previous round; only a newer snapshot gets past it
	for {
		state, err := g.cfg.Bus.State(ctx, events.StreamPools)
		if err != nil {
			return err
		}
		snapshot, err := g.cfg.Bus.NewestSnapshot(ctx, events.StreamPools)
		if err != nil {
			return err
		}
		if overtaken != nil && snapshot.Sequence <= g.read { // only this goroutine changes read
			return overtaken
		}
		if snapshot.Sequence > 0 {
			if err := g.restart(ctx, snapshot); err != nil {
				return err
			}
		}

		from := max(state.First, snapshot.Sequence+1)
		if from > state.Last {
			g.onCaughtUp()
		}
		overtaken = g.cfg.Bus.Follow(ctx, events.StreamPools, from, func(m bus.Message) error {
			g.apply(m)
			if m.Sequence >= state.Last {
				g.onCaughtUp()
			}
			return nil
		})
		if !errors.Is(overtaken, bus.ErrGap) {
			return overtaken
		}
	}
}

// restart rebuilds the admitted users from a snapshot of the stream POOLS. It also compares the snapshot with the
// guestbook, the file that records how far this node had read POOLS. If the snapshot sums up other messages than those,
// the site was restored from a backup, and restart sets wentBack.
func (g *Guard) restart(ctx context.Context, s bus.Snapshot) error {
	g.mu.Lock()
	book := g.book
	g.mu.Unlock()
	differs, err := book.differsFrom(ctx, g.cfg.Bus, s.End)
	if err != nil {
		return err
	}
	users := grants.NewPeerUsers(g.cfg.Name)
	for _, k := range s.Kept {
		if fact, err := events.Unmarshal(k.Data); err == nil {
			users.Evolve(fact)
		}
	}

	g.mu.Lock()
	g.users = users
	g.current = false
	g.read = s.End.Begun - 1
	g.chain = events.MessageChain{}
	g.wentBack = g.wentBack || differs
	copy(g.chain[:], s.End.Chain)
	g.mu.Unlock()
	for _, m := range s.Messages {
		g.apply(m)
	}
	return nil
}

// apply updates the admitted users and the running digest of POOLS with one message of that stream. The guestbook file
// records that digest at one sequence. If the digest differs there now, the site was restored from a backup, and apply
// sets wentBack.
func (g *Guard) apply(m bus.Message) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.read = m.Sequence
	g.chain = g.chain.Extend(m.Data)
	if fact, err := events.Unmarshal(m.Data); err == nil { // the services report malformed messages
		g.users.Evolve(fact)
		if peer, ok := fact.(*events.PeerAdded); ok && g.current {
			g.book.notePairing(*peer)
		}
	}
	if m.Sequence == g.book.Read && g.book.Chain != hex.EncodeToString(g.chain[:]) {
		g.wentBack = true
	}
}

// onCaughtUp is called whenever POOLS has been read to its end. It records the site's users in the guestbook.
func (g *Guard) onCaughtUp() {
	g.mu.Lock()
	defer g.mu.Unlock()
	wentBack := g.wentBack || g.read < g.book.Read
	g.book.record(g.admitted(), wentBack)
	g.book.Read = g.read
	g.book.Chain = hex.EncodeToString(g.chain[:])
	g.wentBack = false
	g.current = true
	g.commit()
	if wentBack {
		g.cfg.Log.Error("the site is older than it was: was a backup restored? Peers and keys that were removed since are kept out",
			"see", hints.Command("access", "compare"),
			"kept_out", len(g.book.KeptOut))
	}
	select {
	case <-g.compared:
	default:
		close(g.compared)
	}
}

// admitted lists the users in the log, and the site's own. The caller holds mu.
func (g *Guard) admitted() []api.Principal {
	all := g.users.List(events.InstantOf(time.Now()))
	for _, name := range slices.Sorted(maps.Keys(g.cfg.Own)) {
		all = append(all, api.Principal{Kind: api.KindOwnUser, Name: name, Key: g.cfg.Own[name]})
	}
	return all
}

// commit stores the guestbook and puts it into force. It does the latter also if the disk fails, because the next start
// finds the same differences again. The caller holds mu.
func (g *Guard) commit() {
	if err := g.store(); err != nil {
		g.cfg.Log.Warn("the admitted users were not recorded: a restored backup may not be noticed", "error", err)
	}
	barred := slices.Concat(g.book.KeptOut, g.book.replacedAmong(g.cfg.Own))
	barred = append(barred, without(g.barred, barred, g.book.Guests)...)
	if !slices.Equal(barred, g.barred) {
		g.barred = barred
		g.changed.Notify()
	}
}

// store writes the guestbook. It switches to the fallback path if the file is not writable. The caller holds mu.
func (g *Guard) store() error {
	g.book.Serial++
	err := g.book.store(g.file)
	mayFallBack := g.cfg.Fallback != "" && g.file != g.cfg.Fallback
	if mayFallBack && (errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS)) {
		g.cfg.Log.Info("the admitted users are recorded inside the data folder, so a restore of the whole folder is not noticed; name a file outside with --guestbook", "error", err)
		g.file = g.cfg.Fallback
		err = g.book.store(g.file)
	}
	return err
}

// Handlers returns the handlers of `access compare` and of its --accept. amend, unless it is nil, completes each report.
func (g *Guard) Handlers(amend func(*api.AccessReport)) []rpc.Handler {
	handler := func(request api.EachRequest[api.Nothing, api.AccessReport]) rpc.Handler {
		return request.Handle(func(context.Context, api.Nothing) (api.AccessReport, error) {
			if request == api.AccessAccept {
				g.accept()
			}
			report := g.report()
			if amend != nil {
				amend(&report)
			}
			return report, nil
		})
	}
	return []rpc.Handler{handler(api.AccessCompare), handler(api.AccessAccept)}
}

// accept records the users in the log as the right ones, which admits those that were kept out.
func (g *Guard) accept() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.current {
		g.book.accept(g.admitted())
		g.commit()
	}
}

// report says whether the site was restored and, if so, how that has changed its users.
func (g *Guard) report() api.AccessReport {
	g.mu.Lock()
	defer g.mu.Unlock()
	r := api.AccessReport{Node: g.cfg.Node, Restored: g.book.Restored, Damaged: g.book.Damaged, Changes: g.book.changes(g.cfg.Own)}
	if g.cfg.ExternalServers != nil && g.book.needsGate() {
		r.NeedGates = g.cfg.ExternalServers()
	}
	return r
}
