//go:build medium || long

package gateway_test

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/wire"
	"tidemark/internal/proto/api"
	"tidemark/services/journal"
)

// TestGatewayComesBackToAnotherWriter cuts off a gateway that has answered writes, and has another write the same blocks.
func TestGatewayComesBackToAnotherWriter(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ClientAway = 2 * time.Second })
	r := harness.NewRemote(t, "--cache", "writeback")
	s := r.Site
	r.Cache("late 0", "late 1", "late 2")
	other := harness.StartGateway(t, []string{s.URL()}, "--name", "other")
	other.Exports().Put(harness.GuestImage, 0, slices.Concat(harness.TextBlock("other 0"), harness.TextBlock("other 1")))
	r.Wire.Heal()

	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()
	for _, err := range []error{r.Conn.Flush(ctx), r.Write(0, "later", false), r.Conn.ReadAt(ctx, make([]byte, 4096), 0)} {
		if !errors.Is(err, wire.EIO) {
			t.Errorf("the guest that has lost its writes is answered %v", err)
		}
	}
	s.DemandHolds(harness.GuestImage, "other 0", "other 1", "")
	kept := s.ConflictImages(harness.GuestDirectory)
	if len(kept) != 1 || kept[0].ConflictOf != "disk" {
		t.Fatalf("the conflict images: %+v", kept)
	}
	s.DemandHolds(kept[0].Name, "late 0", "late 1", "late 2", "")
	if c := awaitClient(s, harness.GuestDirectory, "remote", api.ClientEvicted); c.Refused != 3 || c.Reason == "" {
		t.Errorf("client list: %+v", c)
	}
	for what, says := range map[events.Lifecycle]string{events.Evicted: "another writer", events.WritesKept: kept[0].Image} {
		harness.Await(t, harness.WaitTimeout, "an event "+string(what), func() error {
			all := s.Lifecycle(string(what))
			return harness.Unless(harness.Contains(strings.Join(all, "\n"), says), "none of %q says %q", all, says)
		})
	}
	harness.Disconnect(t, r.Conn)
	r.Exports().Put(harness.GuestImage, 2*4096, harness.TextBlock("anew"))
	s.DemandHolds(harness.GuestImage, "other 0", "other 1", "anew")
}

// TestGatewayDeliversWhatItAnswered kills a gateway that alone has some writes. No guest comes back to it.
func TestGatewayDeliversWhatItAnswered(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ClientAway = 2 * time.Second })
	r := harness.NewRemote(t, "--cache", "writeback")
	r.Cache("new 0", "new 1")
	r.Kill()
	r.Wire.Heal()
	r.Site.DemandHolds(harness.GuestImage, "old", "")
	r.Start()
	harness.Await(t, harness.WaitTimeout, "the writes are delivered", func() error { return r.Site.Holds(harness.GuestImage, "new 0", "new 1") })
}

// TestGatewayDropsWhatItNeverAnswered ends the session of a write that waits for the owner. Nothing could refuse
// that write if it came later, over newer data.
func TestGatewayDropsWhatItNeverAnswered(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for name, end := range map[string]func(*harness.Remote, *net.UnixConn){
		"the guest hangs up": func(_ *harness.Remote, session *net.UnixConn) {
			_ = session.CloseWrite()
			_, _ = session.Read(make([]byte, 1)) // an error for the write, or the end: the gateway has noticed
		},
		"the gateway is killed": func(r *harness.Remote, _ *net.UnixConn) { r.Kill(); r.Start() },
		"the gateway restarts":  func(r *harness.Remote, _ *net.UnixConn) { r.Terminate(); r.Start() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := harness.NewRemote(t)
			end(r, strandWrite(r, "never answered"))
			r.Wire.Heal()
			r.Exports().Put(harness.GuestImage, 4096, harness.TextBlock("next")) // it would come after that write
			r.Site.DemandHolds(harness.GuestImage, "old", "next")
		})
	}
}

// strandWrite cuts the gateway off, and returns a session of which it has taken a write to the first block.
func strandWrite(r *harness.Remote, text string) *net.UnixConn {
	r.T.Helper()
	const handshakeBytes, simpleReply = 18 + 10, 16
	session, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: r.Socket})
	if err != nil {
		r.T.Fatal(err)
	}
	r.T.Cleanup(func() { _ = session.Close() }) // nothing is promised
	exchange := func(say []byte, hear int) []byte {
		heard := make([]byte, hear)
		_, sendErr := session.Write(say)
		_, err := io.ReadFull(session, heard)
		if err = errors.Join(sendErr, err); err != nil {
			r.T.Fatal(err)
		}
		return heard
	}
	_ = session.SetDeadline(time.Now().Add(harness.WaitTimeout)) // the exchange tells of a connection that is gone
	exchange(wire.AppendOption([]byte{0, 0, 0, 3}, wire.OptExportName, []byte(harness.GuestImage)), handshakeBytes)
	r.CutOff()
	write := wire.Request{Command: wire.CmdWrite, Length: 4096, Cookie: 1}
	beyond := wire.Request{Command: wire.CmdRead, Offset: 1 << 40, Length: 4096, Cookie: 2} // which the gateway refuses by itself
	if reply := exchange(beyond.Append(append(write.Append(nil), harness.TextBlock(text)...)), simpleReply); reply[simpleReply-1] != 2 {
		r.T.Fatalf("a write is answered without the owner: %x", reply)
	}
	return session
}

// TestGatewayRequestTimesOut keeps the owner away for longer than `--patience`. The session survives that.
func TestGatewayRequestTimesOut(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	r := harness.NewRemote(t, "--patience", "1s")
	began := time.Now()
	r.CutOff()
	err := r.Write(0, "failed", false)
	if !errors.Is(err, wire.EIO) || time.Since(began) < time.Second {
		t.Errorf("after %s: %v", harness.Seconds(began), err)
	}
	for _, why := range []string{"no owner has served " + harness.GuestDirectory + " within 1s", "no connection to NATS at nats://" + r.Wire.Addr()} {
		if r.Logged(why) == 0 || err != nil && !harness.Contains(err.Error(), why) {
			t.Errorf("the guest's error and the log are to say %q: %v", why, err)
		}
	}
	r.Wire.Heal()
	r.AwaitWrite(1, "next")
	r.Site.DemandHolds(harness.GuestImage, "old", "next")
}

// TestGatewayWithReleasedReplica has the previous release follow what clients write.
func TestGatewayWithReleasedReplica(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	west := harness.NewSite(t, "west")
	west.Binary = harness.PreviousProgram(t)
	west.Start()
	r := harness.NewRemote(t, "--cache", "writeback")
	east := r.Site
	harness.Peers(t, "vms", east, west)
	const loaded = harness.GuestDirectory + "/loaded"
	east.CreateImage(loaded, "8MiB")
	west.Must("mirror", "add", harness.GuestDirectory)
	harness.AwaitLevel(t, east, west, harness.GuestDirectory)

	l := harness.NewLoad(t, 8<<20, loaded)
	l.Pace = harness.GuestPace
	w := l.Start(harness.StartGateway(t, []string{east.URL()}).Exports())
	w.AwaitWrites(50)
	r.Cache("refused") // for the notices of an eviction, and a conflict image
	east.Must("client", "evict", harness.GuestDirectory, "remote")
	east.Kill()
	east.Start()
	r.Wire.Heal()
	if err := r.Write(0, "refused too", true); err == nil {
		t.Error("an evicted gateway writes")
	}
	w.AwaitWrites(50)
	w.End()
	harness.AwaitLevel(t, east, west, harness.GuestDirectory)
	l.DemandComplete(west)
	kept := east.ConflictImages(harness.GuestDirectory)
	if len(kept) != 1 {
		t.Fatalf("the conflict images: %+v", kept)
	}
	harness.SameContent(t, east, west, harness.GuestImage, loaded, kept[0].Name)
}
