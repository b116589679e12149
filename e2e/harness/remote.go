package harness

import (
	"context"
	"testing"

	"tidemark/internal/nbd/nbdclient"
)

// Remote is a gateway called "remote" that reaches a site over a link.
type Remote struct {
	*Gateway
	Site *Site
	Wire *Link
	Conn *nbdclient.Conn
}

func (r *Remote) StopGuest() { HangUp(r.Conn) }

func (r *Remote) StartGuest() {
	r.T.Helper()
	r.Conn = r.Dial(GuestImage)
	r.AwaitWrite(0, "started")
}

// NewRemote returns one with a session that has written "old" to the first block of GuestImage.
func NewRemote(t *testing.T, flags ...string) *Remote {
	t.Helper()
	r := &Remote{Site: StartSite(t, "east")}
	r.Site.CreateImage(GuestImage, "8MiB")
	r.Wire = NewLink(t, r.Site.NATS, 0)
	r.Gateway = StartGateway(t, []string{r.Wire.URL()}, append(flags, "--name", "remote")...)
	r.Conn = r.Dial(GuestImage)
	t.Cleanup(func() { HangUp(r.Conn) })
	r.AwaitWrite(0, "old")
	return r
}

func (r *Remote) Write(block uint64, text string, fua bool) error {
	ctx, cancel := context.WithTimeout(r.T.Context(), WaitTimeout)
	defer cancel()
	return r.Conn.WriteAt(ctx, TextBlock(text), block*4096, fua)
}

// AwaitWrite writes to the owner. It retries, because a gateway with a short timeout may give up first.
func (r *Remote) AwaitWrite(block uint64, text string) {
	r.T.Helper()
	Await(r.T, WaitTimeout, "a write is answered", func() error { return r.Write(block, text, true) })
}

// CutOff returns when the gateway knows that it has no owner.
func (r *Remote) CutOff() {
	r.T.Helper()
	before := r.Logged(OwnerMissed)
	r.Wire.Cut()
	r.AwaitLogged(OwnerMissed, before+1)
}

// Cache cuts the gateway off and has it answer writes to the first blocks.
func (r *Remote) Cache(texts ...string) {
	r.T.Helper()
	r.CutOff()
	for block, text := range texts {
		if err := r.Write(uint64(block), text, false); err != nil {
			r.T.Fatalf("a write under a lease: %v", err)
		}
	}
}
