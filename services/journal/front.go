package journal

import (
	"context"
	"errors"

	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/stream/frontlog"
	"tidemark/internal/stream/frontlog/ring"
)

// frontLog is the front log of an open directory. The journal of local images has none.
type frontLog struct {
	*frontlog.Log
	copy        *host.Copy
	env         *environment
	copies      copies
	synchronous func() bool
}

func newFrontLog(l *openDirectory) *frontLog {
	return &frontLog{copy: l.Copy, env: l.res.environment, copies: l.res.copies, synchronous: l.syncMirror.Enabled, Log: frontlog.New(frontlog.Config{
		Site: l.res.fronts, Journal: l.Journal, Logger: l.Dir.Log, WhenSafe: l.Tail.WhenSafe,
		Name: func(number uint64) error { return store.NameFrontLog(l.Replica, number) },
	})}
}

// applies reports whether the front log may be used now. A flush that another site must confirm needs a sync of the
// journal, and with several masters no node may be the only one to store a write.
func (f *frontLog) applies() bool {
	return f.env.fronts != nil && !f.synchronous() && !f.copies.severalMasters()
}

func (f *frontLog) describe() *api.FrontLog {
	counts, inUse := f.Counts()
	mode := frontlog.Off
	if f.applies() {
		mode = f.env.fronts.Mode()
	}
	return &api.FrontLog{Mode: string(mode), InUse: inUse, Frames: counts.Frames, Early: counts.Early, Flushes: counts.Flushes}
}

// settle verifies that the journal has all entries of a ring that an earlier opening did not close, and forgets the
// ring.
func (f *frontLog) settle() error {
	c := offlineCopy{f.copy.Replica, f.copy.Journal}
	if err := f.env.checkFrontSettled(c); err != nil {
		return err
	}
	return f.env.forgetFront(c)
}

func (f *frontLog) close() error {
	ctx, cancel := context.WithTimeout(context.Background(), f.env.deps.Timeouts.FrontClose)
	defer cancel()
	return f.Close(ctx)
}

// rings returns the rings in the node's data folder, whichever process runs the NATS server now.
func (e *environment) rings() *ring.Folder {
	return ring.In(e.deps.FS, e.deps.Node.NATSDir(), e.deps.Log)
}

// checkFrontSettled returns [ring.ErrLost] if a copy refers to a ring with entries that its journal may lack.
func (e *environment) checkFrontSettled(c offlineCopy) error {
	number, err := store.FrontLog(c.store)
	if err != nil || number == 0 {
		return err
	}
	return e.rings().Settled(c.log.Name(), number)
}

// forgetFront removes a copy's reference to a ring.
func (e *environment) forgetFront(c offlineCopy) error {
	if err := store.NameFrontLog(c.store, 0); err != nil {
		return err
	}
	return e.rings().DropReceipt(c.log.Name())
}

func frontLost(err error) bool { return errors.Is(err, ring.ErrLost) }
