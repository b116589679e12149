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

// withinSpace puts a [spaceGuard] around a meter if the repository is a folder. It looks at the folder only for the first
// chunk. release gives back the space of the chunks that have failed; none may be under way then.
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

// Admit also waits until a chunk fits, and counts it as in flight until [spaceGuard.Done].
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

// Done also counts a chunk as written, if it was counted as in flight.
func (g *spaceGuard) Done(bytes uint64) {
	g.Meter.Done(bytes)
	g.mu.Lock()
	defer g.mu.Unlock()
	counted := min(int64(bytes), g.inFlight)
	g.inFlight -= counted
	g.account.Wrote(int(counted))
	g.account.Set(g.inFlight)
}
