package backup

import (
	"context"
	"errors"
	"sync"
	"time"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/backup/repo"
)

const (
	// spaceTimeout is how long a backup waits for space on a disk of the node: until journals and histories are trimmed.
	spaceTimeout       = 10 * time.Second
	spaceRetryInterval = 100 * time.Millisecond
)

// folderStorage is a [repo.Storage] in a folder of this host.
type folderStorage interface {
	Filesystem(context.Context) (diskspace.Filesystem, error)
}

// spaceGuard stops a backup where background work stops, if its repository is on a disk with images or journals. It
// counts only chunks. The other objects are small, and removing a backup must be able to store some.
type spaceGuard struct {
	repo.Meter
	// check returns the check of the disks that the repository is on, or nil.
	check func() (func(diskspace.Use) error, error)

	mu       sync.Mutex
	account  *diskspace.Account
	inFlight int64
}

// withinSpace returns a meter that also keeps a backup from filling a disk with the node's images or journals. If the
// repository is not a local folder, it returns m unchanged. The folder's disk is looked up when the first chunk is
// admitted. release frees the space that is still reserved for failed chunks, and must not be called while a chunk is
// being stored.
func (r *Repository) withinSpace(ctx context.Context, disks *diskspace.Disks, m repo.Meter) (_ repo.Meter, release func()) {
	var folder folderStorage
	if access, err := r.readAccess(); err == nil {
		folder, _ = access.Storage.(folderStorage)
	}
	if folder == nil {
		return m, func() {}
	}
	check := sync.OnceValues(func() (func(diskspace.Use) error, error) {
		system, err := folder.Filesystem(ctx)
		return disks.SharedWith(system), err
	})
	g := &spaceGuard{Meter: m, account: disks.Account(), check: check}
	return g, func() { g.account.Set(0) }
}

// Admit waits until the wrapped meter admits a chunk. If the repository shares a disk with images or journals, Admit
// also reserves the chunk's space until [spaceGuard.Done]. It fails if the chunk does not fit within [spaceTimeout].
func (g *spaceGuard) Admit(ctx context.Context, bytes uint64) error {
	if err := g.Meter.Admit(ctx, bytes); err != nil {
		return err
	}
	check, err := g.check()
	if err != nil || check == nil {
		return err
	}
	for began := time.Now(); ; {
		err := g.tryReserve(check, int64(bytes))
		switch {
		case !errors.Is(err, diskspace.ErrFull):
			return err
		case time.Since(began) >= spaceTimeout:
			return fault.New(fault.NoSpace, "it is on a disk that guests write to, so free space there or move it: %w", err)
		case !wait.Sleep(ctx, spaceRetryInterval):
			return ctx.Err()
		}
	}
}

// tryReserve counts some bytes as in flight, if check finds that they fit.
func (g *spaceGuard) tryReserve(check func(diskspace.Use) error, bytes int64) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.account.Set(g.inFlight + bytes) // before the check, so that concurrent writers see each other
	err := check(diskspace.Background)
	if err == nil {
		g.inFlight += bytes
	}
	g.account.Set(g.inFlight)
	return err
}

// Done reports a finished chunk to the wrapped meter, and turns the space that was reserved for the chunk, if any, into
// written space.
func (g *spaceGuard) Done(bytes uint64) {
	g.Meter.Done(bytes)
	g.mu.Lock()
	defer g.mu.Unlock()
	counted := min(int64(bytes), g.inFlight)
	g.inFlight -= counted
	g.account.Wrote(int(counted))
	g.account.Set(g.inFlight)
}
