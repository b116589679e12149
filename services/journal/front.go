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

// frontLog is that of a life. The writer of local images has nil.
type frontLog struct {
	*frontlog.Log
	copy        *host.Copy
	env         *environment
	copies      copies
	synchronous func() bool
}

func newFrontLog(l *life) *frontLog {
	return &frontLog{copy: l.Copy, env: l.res.environment, copies: l.res.copies, synchronous: l.synchrony.on, Log: frontlog.New(frontlog.Config{
		Site: l.res.fronts, Journal: l.Journal, Logger: l.Dir.Log, WhenSafe: l.Tail.WhenSafe,
		Name: func(number uint64) error { return store.NameFrontLog(l.Replica, number) },
	})}
}

// applies reports whether it may be used now. A flush that another site has to confirm needs the journal's sync, and
// with several masters no node is to hold anything alone.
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

// settle takes the receipt for the ring of an earlier life, which ended without closing it.
func (f *frontLog) settle() error {
	c := closed{f.copy.Replica, f.copy.Journal}
	if err := f.env.frontSettled(c); err != nil {
		return err
	}
	return f.env.forgetFront(c)
}

func (f *frontLog) close() error {
	ctx, cancel := context.WithTimeout(context.Background(), f.env.deps.Timeouts.FrontClose)
	defer cancel()
	return f.Close(ctx)
}

// rings are those in the node's data folder, whoever runs the NATS server now.
func (e *environment) rings() *ring.Folder {
	return ring.In(e.deps.FS, e.deps.Node.NATSDir(), e.deps.Log)
}

// frontSettled returns [ring.ErrLost] if a copy names a ring of which its journal may lack something.
func (e *environment) frontSettled(c closed) error {
	number, err := store.FrontLog(c.replica)
	if err != nil || number == 0 {
		return err
	}
	return e.rings().Settled(c.log.Name(), number)
}

// forgetFront has a copy name no ring any more.
func (e *environment) forgetFront(c closed) error {
	if err := store.NameFrontLog(c.replica, 0); err != nil {
		return err
	}
	return e.rings().DropReceipt(c.log.Name())
}

func frontLost(err error) bool { return errors.Is(err, ring.ErrLost) }
