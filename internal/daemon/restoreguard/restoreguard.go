// Package restoreguard detects that a site was restored from a backup. A restore rolls the site's log and keys back,
// and so readmits every peer, token and user that was removed since. The log itself cannot show that. So this package
// records, in a file next to the data folder (the guestbook), the users that the site admits and how far the log had
// come.
//
//	POOLS ──► fold ──► admitted users ──┬──► written to the file, while the log continues the recorded one
//	                                    └──► compared with the file, once it does not
//
// The file grants and denies nothing. If it is lost with the data folder, this package detects nothing. Replicas that
// are ahead of their primary then show up as a split brain.
package restoreguard

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/hints"
	"tidemark/internal/stream/bus"
)

// Config configures a [Guard].
type Config struct {
	Bus *bus.Bus
	Log *slog.Logger
	// File is the path of the guestbook. Otherwise is the path to use if File is not writable.
	File, Otherwise string
	Site, Name      string            // the site's UUID and name
	Node            string            // this node's name
	Own             map[string]string // public keys of the site's own users, by name
}

// Guard maintains the guestbook, and compares it with the site's log.
type Guard struct {
	cfg Config

	mu    sync.Mutex // guards the fields below
	file  string
	book  guestbook
	users *grants.Guests
	read  uint64 // the last sequence read from POOLS
	chain [sha256.Size]byte
	known bool // POOLS was read up to where it ended at the start
	// restored is set if the log or the keys are older than the guestbook. The file then stays unchanged until an operator
	// accepts the current users.
	restored bool
}

// New loads the guestbook.
func New(cfg Config) (*Guard, error) {
	k := &Guard{cfg: cfg, file: cfg.File, users: grants.NewGuests(cfg.Name)}
	var err error
	if k.book, err = load(k.file); err == nil && k.book.Site == "" {
		k.book, err = load(cfg.Otherwise)
	}
	if k.book.Site != cfg.Site {
		k.book = guestbook{} // it belongs to an earlier site in this folder
	}
	return k, err
}

// Run follows the site's log until ctx ends. A failure is only logged, because nothing else depends on the guestbook.
func (k *Guard) Run(ctx context.Context) error {
	if err := k.follow(ctx); err != nil && ctx.Err() == nil {
		k.cfg.Log.Warn("the admitted users are no longer recorded: a restored backup may not be noticed", "error", err)
	}
	<-ctx.Done()
	return nil
}

func (k *Guard) follow(ctx context.Context) error {
	state, err := k.cfg.Bus.State(ctx, events.StreamPools)
	if err != nil {
		return err
	}
	if state.Last < state.First {
		k.onCaughtUp()
	}
	return k.cfg.Bus.Follow(ctx, events.StreamPools, max(state.First, 1), func(m bus.Message) error {
		k.apply(m)
		if m.Sequence >= state.Last {
			k.onCaughtUp()
		}
		return nil
	})
}

// apply folds one message of POOLS.
func (k *Guard) apply(m bus.Message) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.read, k.chain = m.Sequence, sha256.Sum256(append(k.chain[:], m.Data...))
	if fact, err := events.Unmarshal(m.Data); err == nil { // the services report malformed messages
		k.users.Evolve(fact)
	}
	if m.Sequence == k.book.Read && k.book.Chain != hex.EncodeToString(k.chain[:]) {
		k.restored = true
	}
}

// onCaughtUp compares the log with the guestbook the first time that it is called. Unless that reveals a restore, every
// call updates the file.
func (k *Guard) onCaughtUp() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.known {
		k.known = true
		back := slices.ContainsFunc(k.book.Replaced, func(key string) bool { return slices.Contains(slices.Collect(maps.Values(k.cfg.Own)), key) })
		k.restored = k.restored || k.read < k.book.Read || back
		if k.restored {
			k.cfg.Log.Error("the site is older than it was: was a backup restored? Peers and users that were removed since may be admitted again: see `tidemark access compare`",
				"changes", len(k.changes()))
		}
	}
	if !k.restored {
		k.write()
	}
}

// admitted lists the users that the site currently admits. The caller holds mu.
func (k *Guard) admitted() []api.Guest {
	all := k.users.List(events.InstantOf(time.Now()))
	for _, name := range slices.Sorted(maps.Keys(k.cfg.Own)) {
		all = append(all, api.Guest{Kind: api.KindOwnUser, Name: name, Key: k.cfg.Own[name]})
	}
	return all
}

// changes returns the differences between the guestbook and the admitted users. It omits an own key that is not among
// the replaced ones: that is a fresh key, such as an operator must create after a restore, and no outsider has it. The
// caller holds mu.
func (k *Guard) changes() []api.GuestChange {
	return slices.DeleteFunc(Compare(k.book.Guests, k.admitted()), func(c api.GuestChange) bool {
		return c.Kind == api.KindOwnUser && c.Change == api.GuestRekeyed && !slices.Contains(k.book.Replaced, c.Key)
	})
}

// write updates the guestbook. The caller holds mu.
func (k *Guard) write() {
	next := guestbook{Site: k.cfg.Site, Read: k.read, Chain: hex.EncodeToString(k.chain[:]), Guests: k.admitted(), Replaced: k.book.Replaced}
	for _, was := range k.book.Guests {
		if key := k.cfg.Own[was.Name]; was.Kind == api.KindOwnUser && key != "" && key != was.Key {
			next.Replaced = append(next.Replaced, was.Key)
		}
	}
	next.Replaced = slices.DeleteFunc(next.Replaced, func(key string) bool { return slices.Contains(slices.Collect(maps.Values(k.cfg.Own)), key) })
	err := next.store(k.file)
	if k.file != k.cfg.Otherwise && (errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS)) {
		k.cfg.Log.Info("the admitted users are recorded inside the data folder, so a restore of the whole folder is not noticed; name a file outside with --guestbook", "error", err)
		k.file = k.cfg.Otherwise
		err = next.store(k.file)
	}
	if err != nil {
		k.cfg.Log.Warn("the admitted users were not recorded: a restored backup may not be noticed", "error", err)
		return
	}
	k.book, k.restored = next, false
}

// Handlers answer the requests to compare and to accept.
func (k *Guard) Handlers() []rpc.Handler {
	return []rpc.Handler{k.handler(api.GuestsCompare), k.handler(api.GuestsAccept)}
}

func (k *Guard) handler(subject string) rpc.Handler {
	return rpc.OnEach(subject, func(context.Context, api.Nothing) (api.Guests, error) {
		k.mu.Lock()
		defer k.mu.Unlock()
		if subject == api.GuestsAccept && k.known {
			k.write()
		}
		reply := api.Guests{Node: k.cfg.Node, Restored: k.restored, Changes: []api.GuestChange{}}
		if reply.Restored {
			reply.Changes = k.changes()
		}
		return reply, nil
	})
}

// guestbook is the content of the file.
type guestbook struct {
	Site string `json:"site"` // UUID
	// Read is the sequence of the last message of POOLS that the file reflects, and Chain a digest of all messages up to
	// it.
	Read   uint64      `json:"read"`
	Chain  string      `json:"chain"`
	Guests []api.Guest `json:"guests"`
	// Replaced are the former keys of the site's own users. If one of them is in use again, it came from a backup.
	Replaced []string `json:"replaced,omitempty"`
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

// store replaces the file atomically, after syncing its content.
func (b guestbook) store(file string) error {
	text, err := json.MarshalIndent(b, "", "  ")
	if err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(file), "."+filepath.Base(file)+"-*") // mode 0600
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(f.Name()) }() // after the rename there is nothing to remove
	_, err = f.Write(append(text, '\n'))
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), file)
}

// identity returns the fields of a user that stay the same when its key is replaced.
func identity(g api.Guest) [3]string { return [3]string{g.Kind, g.Pool, cmp.Or(g.ID, g.Name)} }

// Compare returns the differences between two lists of users, sorted by kind, pool and name.
func Compare(before, now []api.Guest) []api.GuestChange {
	known := map[[3]string]api.Guest{}
	for _, g := range before {
		known[identity(g)] = g
	}
	changes := []api.GuestChange{}
	for _, g := range now {
		was, there := known[identity(g)]
		delete(known, identity(g))
		switch {
		case !there:
			changes = append(changes, newChange(g, api.GuestAdded))
		case was.Key != g.Key:
			changes = append(changes, newChange(g, api.GuestRekeyed))
		}
	}
	for _, g := range known {
		if g.Kind != api.KindToken { // it may have expired since
			changes = append(changes, newChange(g, api.GuestMissing))
		}
	}
	slices.SortFunc(changes, func(a, b api.GuestChange) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Pool, b.Pool), cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	})
	return changes
}

// SiteKey is the name, among the site's own users, of the key with which the site connects to its peers.
const SiteKey = "site"

// newChange returns a change with a hint on how to undo it.
func newChange(g api.Guest, change string) api.GuestChange {
	var do string
	switch {
	case g.Kind == api.KindOwnUser && g.Name == SiteKey:
		do = "stop the process, delete the file of the key in its data folder, and start it; its peers do not know the new one: remove each peer at both sites, and import a new token"
	case g.Kind == api.KindOwnUser:
		do = "stop the process, delete the file of the key in its data folder, and start it"
	case g.Kind == api.KindToken:
		do = "its bearer can join until it expires: then check " + hints.Command("mirror", "peer", "list", g.Pool)
	case change == api.GuestAdded:
		do = hints.Command("mirror", "peer", "remove", g.Pool, g.ID)
	case change == api.GuestRekeyed:
		do = "remove the peer at both sites, and import a new token"
	default:
		do = "import a token again, or leave it out"
	}
	return api.GuestChange{Guest: g, Change: change, Do: do}
}
