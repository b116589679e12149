// Package restoreguard notes, in a file beside the data folder, whom a site lets in: its peers, the
// bearers of its tokens, its own users. A backup that is restored takes the site's log and keys
// back, and with them everybody in who was removed since. The log itself cannot tell; the book
// can, because it knows how far the log was.
//
//	POOLS ──► fold ──► who is let in now ──┬──► the book, while the log goes on where it was
//	                                      └──► compared with the book, once it does not
//
// The book is no authority: nobody is let in or kept out by it. When it is lost with the data
// folder nothing is noticed here; that replicas are ahead of their primary then shows as a split
// brain.
package restoreguard

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
)

// Config is what a keeper needs.
type Config struct {
	Bus *bus.Bus
	Log *slog.Logger
	// File is the book; Otherwise is where it is where that cannot be written.
	File, Otherwise string
	Site, Name      string            // the site's UUID and name
	Node            string            // where the keeper runs
	Own             map[string]string // public keys of the site's own users, by name
}

// Keeper keeps the book.
type Keeper struct {
	cfg Config

	mu     sync.Mutex // protects what follows
	file   string
	book   book
	guests *grants.Guests
	read   uint64 // of POOLS
	chain  [sha256.Size]byte
	known  bool // all that POOLS held at the start was read
	// restored: the log or the keys are older than the book. It is left as it was until somebody
	// accepts who is let in now.
	restored bool
}

// New opens the book.
func New(cfg Config) (*Keeper, error) {
	k := &Keeper{cfg: cfg, file: cfg.File, guests: grants.NewGuests(cfg.Name)}
	var err error
	if k.book, err = load(k.file); err == nil && k.book.Site == "" {
		k.book, err = load(cfg.Otherwise)
	}
	if k.book.Site != cfg.Site {
		k.book = book{} // of another site that was here before
	}
	return k, err
}

// Run follows the site's log until ctx ends. That the book cannot be kept harms nobody else.
func (k *Keeper) Run(ctx context.Context) error {
	if err := k.follow(ctx); err != nil && ctx.Err() == nil {
		k.cfg.Log.Warn("who is let in is not noted any more: a restored backup may not be noticed", "error", err)
	}
	<-ctx.Done()
	return nil
}

func (k *Keeper) follow(ctx context.Context) error {
	state, err := k.cfg.Bus.State(ctx, events.StreamPools)
	if err != nil {
		return err
	}
	if state.Last < state.First {
		k.caughtUp()
	}
	return k.cfg.Bus.Follow(ctx, events.StreamPools, max(state.First, 1), func(m bus.Message) error {
		k.take(m)
		if m.Sequence >= state.Last {
			k.caughtUp()
		}
		return nil
	})
}

// take reads one message.
func (k *Keeper) take(m bus.Message) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.read, k.chain = m.Sequence, sha256.Sum256(append(k.chain[:], m.Data...))
	if fact, err := events.Unmarshal(m.Data); err == nil { // who serves the site tells of others
		k.guests.Evolve(fact)
	}
	if m.Sequence == k.book.Read && k.book.Chain != hex.EncodeToString(k.chain[:]) {
		k.restored = true
	}
}

// caughtUp compares the log with the book when it is first read, and keeps the book from then on.
func (k *Keeper) caughtUp() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.known {
		k.known = true
		back := slices.ContainsFunc(k.book.Replaced, func(key string) bool { return slices.Contains(slices.Collect(maps.Values(k.cfg.Own)), key) })
		k.restored = k.restored || k.read < k.book.Read || back
		if k.restored {
			k.cfg.Log.Error("the site is older than it was: was a backup restored? Whoever was removed since may come in again: see `tidemark access compare`",
				"changes", len(k.changes()))
		}
	}
	if !k.restored {
		k.write()
	}
}

// now lists who is let in. The caller holds mu.
func (k *Keeper) now() []api.Guest {
	all := k.guests.List(events.InstantOf(time.Now()))
	for _, name := range slices.Sorted(maps.Keys(k.cfg.Own)) {
		all = append(all, api.Guest{Kind: api.KindOwnUser, Name: name, Key: k.cfg.Own[name]})
	}
	return all
}

// changes returns what makes those who are let in others than before. A key of the site's own that
// never was replaced is a new one, as whoever lost the last one to a backup has to make: nobody else
// has it. The caller holds mu.
func (k *Keeper) changes() []api.GuestChange {
	return slices.DeleteFunc(Compare(k.book.Guests, k.now()), func(c api.GuestChange) bool {
		return c.Kind == api.KindOwnUser && c.Change == api.GuestRekeyed && !slices.Contains(k.book.Replaced, c.Key)
	})
}

// write brings the book up to date. The caller holds mu.
func (k *Keeper) write() {
	next := book{Site: k.cfg.Site, Read: k.read, Chain: hex.EncodeToString(k.chain[:]), Guests: k.now(), Replaced: k.book.Replaced}
	for _, was := range k.book.Guests {
		if key := k.cfg.Own[was.Name]; was.Kind == api.KindOwnUser && key != "" && key != was.Key {
			next.Replaced = append(next.Replaced, was.Key)
		}
	}
	next.Replaced = slices.DeleteFunc(next.Replaced, func(key string) bool { return slices.Contains(slices.Collect(maps.Values(k.cfg.Own)), key) })
	err := next.store(k.file)
	if k.file != k.cfg.Otherwise && (errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS)) {
		k.cfg.Log.Info("who is let in is noted in the data folder: a backup of all of it that is restored is not noticed; name a place outside with --guestbook", "error", err)
		k.file = k.cfg.Otherwise
		err = next.store(k.file)
	}
	if err != nil {
		k.cfg.Log.Warn("who is let in was not noted: a restored backup may not be noticed", "error", err)
		return
	}
	k.book, k.restored = next, false
}

// Handlers answer the requests to compare and to accept.
func (k *Keeper) Handlers() []rpc.Handler {
	return []rpc.Handler{k.handler(api.GuestsCompare), k.handler(api.GuestsAccept)}
}

func (k *Keeper) handler(subject string) rpc.Handler {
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
