package replayer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/status/hints"
	"tidemark/internal/status/overview"
	"tidemark/internal/store"
)

// directory is a directory that this node was told to follow, with what an operator asks of it.
type directory struct {
	*host.Directory
	asked      request // the newest resync that is in force
	configured *configured
	timeouts   *Timeouts
}

// request is what an operator asked for: that this site gives up what only it has. They are
// numbered; one that is not above the number that the copy knows was carried out.
type request struct {
	number uint64
	keep   bool // what is given up, as conflict images
	// elsewhere: another node has held the directory too, so that a copy which does not fit the
	// journal is an old one.
	elsewhere bool
	history   string // that of the directory which is meant; empty: not known
}

// Parts are the objects that exist for as long as this node hosts a directory. All its sessions share them.
type Parts struct {
	dir      *directory
	standing *standing
	reporter *reporter // nil for a standby, which reports to its own site only
	slot     *slot
}

// NewParts returns the parts of a directory that follows another site. Its first syncs and resyncs wait in queue.
func NewParts(dir *directory, queue *line, background background) Parts {
	status := newStanding(dir, queue)
	return Parts{
		dir: dir, standing: status, reporter: &reporter{dir: dir, standing: status},
		slot: &slot{dir: dir, standing: status, line: queue, background: background},
	}
}

// resyncDue reports whether a resync was asked for that this copy has not seen. One that is
// empty, or whose first sync has not ended, has nothing to give up: see resyncEmpty.
func (d *directory) resyncDue(r *store.Store) bool { return d.asked.number > r.Resynced() }

// settings returns how the directory is to be followed now.
func (d *directory) settings() Settings { return d.configured.settings(d.ID) }

// until returns a context that ends as soon as something holds of the directory's settings.
func (d *directory) until(ctx context.Context, holds func(Settings) bool) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	changed := d.configured.changes()
	if holds(d.settings()) {
		cancel()
		return ctx, cancel
	}
	go func() {
		for ctx.Err() == nil {
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
			changed = d.configured.changes()
			if holds(d.settings()) {
				cancel()
			}
		}
	}()
	return ctx, cancel
}

// delay returns how long after it was written at the source a message is applied here, and
// what is closed when that may have changed.
func (d *directory) delay() (time.Duration, <-chan struct{}) {
	changed := d.configured.changes()
	return d.settings().holdsBack(), changed
}

// ownersDelay is delay for a seated copy, which holds back what the owner does.
func (d *directory) ownersDelay() (time.Duration, <-chan struct{}) {
	changed := d.configured.changes()
	return d.configured.ownersSettings(d.ID).holdsBack(), changed
}

// lagAllowed is how far this copy may be behind by its settings.
func (d *directory) lagAllowed() time.Duration {
	s := d.settings()
	return s.Delay + cmp.Or(s.TargetRPO, overview.DefaultRPO)
}

// peers returns the sites that the directory's pool receives from.
func (d *directory) peers() []events.PeerAdded {
	return d.Service.Clients.Peers.Receivable(d.Name.Pool)
}

// followsOwnSite reports whether the copy is of another pool of this site. What the site has claimed, or has
// passed on, is then none of its own doing.
func (d *directory) followsOwnSite() bool {
	return d.Service.Clients.Peers.CopyOf(d.Name.Pool) != ""
}

// here is this site, for advice.
func (d *directory) here() hints.Place {
	node := d.Service.Node
	return hints.Place{Site: node.Site.Name, URL: node.URL}
}

// dropLocal gives the space back that local images took while this site was primary, once another has been.
func (d *directory) dropLocal(ctx context.Context, r *store.Store) error {
	if tag := r.Tag(); tag == nil || tag.Site == d.Service.Node.Site.UUID {
		return nil
	}
	local := d.Local()
	if there, err := local.Exists(); !there {
		return err
	}
	return local.GiveUp(ctx, host.AnotherPrimary)
}

// openBeside opens the copy that is prepared, an empty one if there is none.
func (d *directory) openBeside() (*store.Store, error) {
	fsys, dir := d.Service.FS, store.Beside(d.Folder())
	fresh, err := store.Open(fsys, dir)
	switch {
	case errors.Is(err, store.ErrNotFound):
		return store.Create(fsys, dir, store.Identity{Directory: d.ID, Name: d.Name})
	case fault.CodeOf(err) == fault.Corrupt:
		return nil, fmt.Errorf("%w: %w", err, errStartOver)
	}
	return fresh, err
}
