// Package restoreguard detects that a site was restored from a backup. A restore rolls the site's keys and its POOLS
// stream (here "the log") back, and so readmits every peer, token and user that was removed since. The log itself
// cannot show that. So this package records, in a file next to the data folder (the guestbook), the users that the site
// admits and how far it has read the log.
//
//	POOLS ──► fold ──► admitted users ──┬──► written to the file, while the log continues the recorded one
//	                                    └──► compared with the file, once it does not
//
// A snapshot of POOLS carries the chain of the messages that it replaces, so the comparison outlasts a compaction. It
// is impossible only if messages that this node has never read were purged meanwhile; the log is then trusted.
//
// The file grants and denies nothing. If it is lost with the data folder, this package detects nothing. Replicas that
// are ahead of their primary then show up as a split brain.
package restoreguard

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/privatefile"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
)

// Config configures a [Guard].
type Config struct {
	Bus *bus.Bus
	Log *slog.Logger
	// File is the path of the guestbook. Fallback is the path to use if File is not writable.
	File, Fallback string
	Site, Name     string            // the site's UUID and name
	Node           string            // this node's name
	Own            map[string]string // public keys of the site's own users, by name
}

// Guard maintains the guestbook, and compares it with the site's log.
type Guard struct {
	cfg Config

	mu       sync.Mutex // guards the fields below
	file     string
	book     guestbook
	users    *grants.PeerUsers
	read     uint64 // the last sequence read from POOLS
	chain    events.MessageChain
	caughtUp bool // the initial read of POOLS is complete
	// restored is set if the log or the keys are older than the guestbook. The file then keeps its users until an
	// operator accepts the current ones.
	restored bool
}

// New returns a Guard with the guestbook loaded. The guestbook is the file in which the node last recorded the users
// that the site admits. If [Config].File has none, New tries [Config].Fallback.
func New(cfg Config) (*Guard, error) {
	g := &Guard{cfg: cfg, file: cfg.File, users: grants.NewPeerUsers(cfg.Name)}
	var err error
	g.book, err = load(g.file)
	if err == nil && g.book.Site == "" {
		g.book, err = load(cfg.Fallback)
	}
	if g.book.Site != cfg.Site {
		g.book = guestbook{} // it belongs to an earlier site in this folder
	}
	return g, err
}

// Run reads the stream POOLS until ctx ends, to record the users that the site admits and to notice a restored backup.
// A failure is only logged, because nothing else depends on that record.
func (g *Guard) Run(ctx context.Context) error {
	if err := g.follow(ctx); err != nil && ctx.Err() == nil {
		g.cfg.Log.Warn("the admitted users are no longer recorded: a restored backup may not be noticed", "error", err)
	}
	<-ctx.Done()
	return nil
}

// follow reads the stream POOLS from its newest snapshot on, and keeps the admitted users up to date. If a compaction
// purges messages before follow has read them, follow starts again from the snapshot of that compaction.
func (g *Guard) follow(ctx context.Context) error {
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
// the site was restored from a backup, and restart sets restored.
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
	g.read = s.End.Begun - 1
	g.chain = events.MessageChain{}
	g.restored = g.restored || differs
	copy(g.chain[:], s.End.Chain)
	g.mu.Unlock()
	for _, m := range s.Messages {
		g.apply(m)
	}
	return nil
}

// apply updates the admitted users and the running digest of POOLS with one message of that stream. The guestbook file
// records that digest at one sequence. If the digest differs there now, the site was restored from a backup, and apply
// sets restored.
func (g *Guard) apply(m bus.Message) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.read = m.Sequence
	g.chain = g.chain.Extend(m.Data)
	if fact, err := events.Unmarshal(m.Data); err == nil { // the services report malformed messages
		g.users.Evolve(fact)
	}
	if m.Sequence == g.book.Read && g.book.Chain != hex.EncodeToString(g.chain[:]) {
		g.restored = true
	}
}

// onCaughtUp is called whenever POOLS has been read to its end. The first call decides whether the site was restored
// from a backup, by comparing the site with the guestbook, the file in which this node last recorded it. Every call
// then records the admitted users in the guestbook, unless a restore was detected. In that case the file keeps the
// earlier users, so that an operator can compare them.
func (g *Guard) onCaughtUp() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.caughtUp {
		g.caughtUp = true
		oldKeyInUse := slices.ContainsFunc(g.book.Replaced, g.isOwnKey)
		logIsShorter := g.read < g.book.Read
		g.restored = g.restored || logIsShorter || oldKeyInUse
		if g.restored {
			g.noteRestored()
			g.cfg.Log.Error("the site is older than it was: was a backup restored? Peers and users that were removed since may be admitted again: see `tidemark access compare`",
				"changes", len(g.changes()))
		}
	}
	if !g.restored {
		g.write()
	}
}

// isOwnKey reports whether one of the site's own users has this key now.
func (g *Guard) isOwnKey(key string) bool {
	return slices.Contains(slices.Collect(maps.Values(g.cfg.Own)), key)
}

// noteRestored records a detected restore in the guestbook, because a compaction may purge the messages that prove it.
// The caller holds mu.
func (g *Guard) noteRestored() {
	if !g.book.Restored {
		g.book.Restored = true
		g.store(g.book)
	}
}

// admitted lists the users that the site currently admits. The caller holds mu.
func (g *Guard) admitted() []api.Principal {
	all := g.users.List(events.InstantOf(time.Now()))
	for _, name := range slices.Sorted(maps.Keys(g.cfg.Own)) {
		all = append(all, api.Principal{Kind: api.KindOwnUser, Name: name, Key: g.cfg.Own[name]})
	}
	return all
}

// changes returns how the users that the site admits now differ from those recorded in the guestbook file. A changed
// key of one of the site's own users is reported only if it is an old key that had been replaced, and so came back with
// a backup. Any other key is fresh, and no outsider has it: an operator must create such keys after a restore. The
// caller holds mu.
func (g *Guard) changes() []api.AccessChange {
	return slices.DeleteFunc(Compare(g.book.Guests, g.admitted()), func(c api.AccessChange) bool {
		return c.Kind == api.KindOwnUser && c.Change == api.AccessRekeyed && !slices.Contains(g.book.Replaced, c.Key)
	})
}

// write records the currently admitted users in the guestbook file, and clears restored if that succeeds. It also
// records the former keys of the site's own users, because the return of such a key reveals a restored backup. The
// caller holds mu.
func (g *Guard) write() {
	next := guestbook{Site: g.cfg.Site, Read: g.read, Chain: hex.EncodeToString(g.chain[:]), Guests: g.admitted(), Replaced: g.book.Replaced}
	for _, was := range g.book.Guests {
		key := g.cfg.Own[was.Name]
		rekeyed := was.Kind == api.KindOwnUser && key != "" && key != was.Key
		if rekeyed {
			next.Replaced = append(next.Replaced, was.Key)
		}
	}
	next.Replaced = slices.DeleteFunc(next.Replaced, g.isOwnKey)
	if g.store(next) {
		g.book = next
		g.restored = false
	}
}

// store writes a guestbook, and reports whether that succeeded. It switches to the fallback path if the file is not
// writable. The caller holds mu.
func (g *Guard) store(next guestbook) bool {
	err := next.store(g.file)
	if g.file != g.cfg.Fallback && (errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS)) {
		g.cfg.Log.Info("the admitted users are recorded inside the data folder, so a restore of the whole folder is not noticed; name a file outside with --guestbook", "error", err)
		g.file = g.cfg.Fallback
		err = next.store(g.file)
	}
	if err != nil {
		g.cfg.Log.Warn("the admitted users were not recorded: a restored backup may not be noticed", "error", err)
	}
	return err == nil
}

// Handlers returns the handlers of `access compare` and of its --accept.
func (g *Guard) Handlers() []rpc.Handler {
	return []rpc.Handler{g.handler(api.AccessCompare), g.handler(api.AccessAccept)}
}

// handler serves [api.AccessCompare] or [api.AccessAccept]. Both reply whether the site seems to be restored from a
// backup and, if so, how its admitted users differ from the recorded ones. AccessAccept first records the current users
// as the right ones, which ends that condition.
func (g *Guard) handler(request api.EachRequest[api.Nothing, api.AccessReport]) rpc.Handler {
	return request.Handle(func(context.Context, api.Nothing) (api.AccessReport, error) {
		g.mu.Lock()
		defer g.mu.Unlock()
		if request == api.AccessAccept && g.caughtUp {
			g.write()
		}
		reply := api.AccessReport{Node: g.cfg.Node, Restored: g.restored, Changes: []api.AccessChange{}}
		if reply.Restored {
			reply.Changes = g.changes()
		}
		return reply, nil
	})
}

// guestbook is the content of the file.
type guestbook struct {
	Site string `json:"site"` // UUID
	// Read is the sequence of the last message of POOLS that the file reflects, and Chain a digest of all messages up to
	// it.
	Read   uint64          `json:"read"`
	Chain  string          `json:"chain"`
	Guests []api.Principal `json:"guests"`
	// Replaced are the former keys of the site's own users. If one of them is in use again, it came from a backup.
	Replaced []string `json:"replaced,omitempty"`
	// Restored is set from the detection of a restore until an operator accepts it.
	Restored bool `json:"restored,omitempty"`
}

// differsFrom reports whether a snapshot of POOLS sums up other messages than those that the guestbook file has
// recorded, which means that a backup was restored. The guestbook has a digest of the stream up to one sequence, and
// the snapshot has a digest up to its own beginning. So differsFrom extends the first digest by the messages in
// between, and compares the two. If some of those messages are purged, it cannot compare, and returns whether the
// guestbook has noted a restore before.
func (b guestbook) differsFrom(ctx context.Context, log *bus.Bus, end events.StreamSnapshotEnded) (bool, error) {
	if b.Read == 0 || b.Read >= end.Begun {
		return false, nil
	}
	var chain events.MessageChain
	recorded, _ := hex.DecodeString(b.Chain) // a damaged one differs
	copy(chain[:], recorded)
	err := log.ReadTo(ctx, events.StreamPools, b.Read+1, end.Begun-1, func(m bus.Message) error {
		chain = chain.Extend(m.Data)
		return nil
	})
	if errors.Is(err, bus.ErrGap) {
		return b.Restored, nil
	}
	return !slices.Equal(chain[:], end.Chain), err
}

// load reads the file. A missing file yields an empty guestbook.
func load(file string) (b guestbook, err error) {
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return b, nil
	}
	if err != nil {
		return b, err
	}
	if err := json.Unmarshal(text, &b); err != nil {
		return guestbook{}, fault.New(fault.Corrupt, "%s cannot be read: remove it, and it is recreated", file)
	}
	return b, nil
}

// store replaces the file atomically and durably. If a power cut brought the old file back, a backup of the same age
// could be restored unnoticed.
func (b guestbook) store(file string) error {
	text, err := json.MarshalIndent(b, "", "  ")
	if err != nil {
		return err
	}
	return privatefile.Replace(file, string(text)+"\n")
}

// identity returns the fields of a user that stay the same when its key is replaced.
func identity(g api.Principal) [3]string { return [3]string{g.Kind, g.Pool, cmp.Or(g.ID, g.Name)} }

// Compare returns the differences between two lists of users, sorted by kind, pool and name.
func Compare(before, now []api.Principal) []api.AccessChange {
	known := map[[3]string]api.Principal{}
	for _, g := range before {
		known[identity(g)] = g
	}
	changes := []api.AccessChange{}
	for _, g := range now {
		was, existed := known[identity(g)]
		delete(known, identity(g))
		switch {
		case !existed:
			changes = append(changes, newChange(g, api.AccessAdded))
		case was.Key != g.Key:
			changes = append(changes, newChange(g, api.AccessRekeyed))
		}
	}
	for _, g := range known {
		if g.Kind != api.KindToken { // a missing token is not reported, because it may simply have expired
			changes = append(changes, newChange(g, api.AccessMissing))
		}
	}
	slices.SortFunc(changes, func(a, b api.AccessChange) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Pool, b.Pool), cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	})
	return changes
}

// SiteKey is the name, among the site's own users, of the key with which the site connects to its peers.
const SiteKey = "site"

// newChange returns a change with a hint on how to undo it.
func newChange(g api.Principal, change string) api.AccessChange {
	var do string
	switch {
	case g.Kind == api.KindOwnUser && g.Name == SiteKey:
		do = "stop the process, delete the file of the key in its data folder, and start it; its peers do not know the new one: remove each peer at both sites, and import a new token"
	case g.Kind == api.KindOwnUser:
		do = "stop the process, delete the file of the key in its data folder, and start it"
	case g.Kind == api.KindInvited && change == api.AccessMissing:
		do = "invite it again, or leave it out"
	case g.Kind == api.KindInvited:
		do = hints.Command("access", "revoke", g.Name)
	case g.Kind == api.KindToken:
		do = "its bearer can join until it expires: then check " + hints.Command("mirror", "peer", "list", g.Pool)
	case change == api.AccessAdded:
		do = hints.Command("mirror", "peer", "remove", g.Pool, g.ID)
	case change == api.AccessRekeyed:
		do = "remove the peer at both sites, and import a new token"
	default:
		do = "import a token again, or leave it out"
	}
	return api.AccessChange{Principal: g, Change: change, Do: do}
}
