package attach

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
	"tidemark/services/journal/internal/freeze"
	"tidemark/services/journal/internal/ops"
)

// freezeErrorMax bounds the error that a gateway reports of a freeze, in bytes. A longer one is cut.
const freezeErrorMax = 1024

// AwaitHolders waits until no recovery runs, and until each client that may write to an image is either served again or
// has been disconnected for so long that it counts as away. It waits for those clients for at most twice AwayTimeout,
// and then returns nil all the same.
func (srv *Server) AwaitHolders(ctx context.Context) error {
	if err := srv.AwaitRecovery(ctx); err != nil {
		return err
	}
	reconnects := func(h clienttable.ClientHold) bool {
		if away, isAway := srv.away(h.Client); isAway {
			return away < srv.cfg.AwayTimeout
		}
		cc := srv.connOf(h.Client)
		return cc != nil && !cc.serving.Load()
	}
	ctx, cancel := context.WithTimeout(ctx, 2*srv.cfg.AwayTimeout)
	defer cancel()
	mayWrite := func(h clienttable.Hold) bool { return h.Mode > events.Reading }
	for slices.ContainsFunc(srv.table.Holds(mayWrite), reconnects) {
		if !wait.Sleep(ctx, rightsPollInterval) {
			break // FreezeHosts then fails with an error that names the missing client
		}
	}
	return nil
}

// FreezeHosts returns the clients that may write to some images. It fails if one of them cannot be ordered to freeze.
func (srv *Server) FreezeHosts(images []events.ImageID) (hosts []freeze.Host, err error) {
	holds := srv.table.Holds(func(h clienttable.Hold) bool { return h.Mode > events.Reading && slices.Contains(images, h.Image) })
	byClient := map[events.ClientID][]events.ImageID{}
	for _, h := range holds {
		byClient[h.Client] = append(byClient[h.Client], h.Image)
	}

	onePerClient := slices.CompactFunc(holds, func(a, b clienttable.ClientHold) bool { return a.Client == b.Client })
	for _, h := range onePerClient {
		cc := srv.connOf(h.Client)
		switch {
		case cc == nil || wait.Fired(cc.ended) || !cc.serving.Load():
			return nil, ops.ErrHeld(srv.cfg.Copy, h, "has %s open, and is not connected")
		case !cc.freezes.supported.Load():
			return nil, ops.ErrHeld(srv.cfg.Copy, h, "has %s open, and is a program, which runs no hooks")
		}
		freezeImages := func(ctx context.Context, frozen func(), thaw <-chan struct{}) error {
			return cc.freeze(ctx, byClient[h.Client], frozen, thaw)
		}
		hosts = append(hosts, freeze.Host{Name: "gateway " + h.Name, Freeze: freezeImages})
	}
	return hosts, nil
}

// noteUnclosed updates the list of images whose last writer may not have closed them, which is consulted before a
// frozen snapshot. n is a change of the client table that the owner is about to journal. An image is added if n takes
// it away from its writer, unless that writer has handed it over to another. An image is removed if n records that an
// operator has accepted its state.
func (srv *Server) noteUnclosed(n events.Notice) {
	endsImageHold := n.What == events.ImageHeld && n.Mode == events.Unheld && n.Snapshot == 0
	switch {
	case n.What == events.ImageCleared:
		srv.cfg.Unclosed.Remove(n.Image)
	case n.What == events.ClientEvicted, n.What == events.ClientLeft, endsImageHold:
		affected := func(h clienttable.Hold) bool { return n.Image == 0 || h.Image == n.Image } // zero means all images
		for _, h := range srv.table.Holds(affected) {
			wasWriter := h.Mode >= events.Writing || h.HandedOver
			if h.Client == n.Client && wasWriter && !srv.hasSuccessor(h.Hold) {
				srv.cfg.Unclosed.Add(h.Image)
			}
		}
	}
}

// hasSuccessor reports whether a hold was handed over, and someone else has taken charge of its image.
func (srv *Server) hasSuccessor(h clienttable.Hold) bool {
	return h.HandedOver && srv.cfg.Unclosed.HasSuccessor(h.Image)
}

// freezes passes a gateway's reports to the freeze that waits for them. A directory has one freeze at a time.
type freezes struct {
	supported atomic.Bool

	mu     sync.Mutex
	last   uint64 // its ID
	frozen func()
	result chan error
}

// begin returns the ID of a new freeze, and the channel for its result.
func (f *freezes) begin(frozen func()) (id uint64, result <-chan error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.last++
	f.frozen = frozen
	f.result = make(chan error, 1)
	return f.last, f.result
}

// report passes a gateway's call Frozen or Thawed to the freeze that is waiting for it. The body of Thawed is empty if
// the freeze has held, and is otherwise the text of an error. Calls about a freeze that is over are ignored.
func (f *freezes) report(c clientproto.Call) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case c.ID != f.last || f.result == nil:
		return
	case c.Verb == clientproto.Frozen:
		f.frozen()
		return
	case len(c.Body) == 0: // Thawed, without an error
		f.result <- nil
	default:
		text := string(c.Body[:min(len(c.Body), freezeErrorMax)])
		f.result <- errors.New(printable(text))
	}
	f.result = nil
}

// freeze implements [freeze.Host].Freeze. It orders the gateway to freeze the images, and to thaw them when thaw is
// closed, or on return at the latest. An empty Freeze message is the order to thaw.
func (cc *clientConn) freeze(ctx context.Context, images []events.ImageID, frozen func(), thaw <-chan struct{}) error {
	id, result := cc.freezes.begin(frozen)
	// The argument true says that no further frame follows soon, so Send writes at once.
	cc.conn.Send(true, clientproto.Freeze{ID: id, Images: images}.Append)
	orderThaw := sync.OnceFunc(func() { cc.conn.Send(true, clientproto.Freeze{}.Append) })
	defer orderThaw()
	for {
		select {
		case <-thaw:
			orderThaw()
			thaw = nil
		case err := <-result:
			return err
		case <-cc.conn.Done():
			return errors.New("its connection has ended")
		case <-ctx.Done():
			return fmt.Errorf("it has not answered: %w", ctx.Err())
		}
	}
}
