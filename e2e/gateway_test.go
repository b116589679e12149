package e2e_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/nbd/wire"
	"tidemark/internal/proto/api"
	"tidemark/services/journal"
)

const (
	guestImage = guestDirectory + "/disk"
	// ownerMissed is what a gateway logs when it has lost its pipe and finds no other.
	ownerMissed = "requests wait for the directory's owner"
)

// logged counts a text in the gateway's log.
func (g *gateway) logged(text string) int {
	log, _ := os.ReadFile(g.log) // then it is not there
	return bytes.Count(log, []byte(text))
}

func (g *gateway) awaitLogged(text string, times int) {
	g.t.Helper()
	awaitEvery(g.t, 4*fastPoll, waitTimeout, "the gateway logs "+text, func() error { return unless(g.logged(text) >= times, "it has not") })
}

// remote is a gateway called "remote" that reaches a site over a link.
type remote struct {
	*gateway
	site *site
	wire *link
	conn *nbdclient.Conn
}

// newRemote returns one with a session that has written "old" to the first block of guestImage.
func newRemote(t *testing.T, flags ...string) *remote {
	t.Helper()
	r := &remote{site: startSite(t, "east")}
	r.site.createImage(guestImage, "8MiB")
	r.wire = newLink(t, r.site.nats, 0)
	r.gateway = startGateway(t, []string{r.wire.URL()}, append(flags, "--name", "remote")...)
	r.conn = r.dial(guestImage)
	t.Cleanup(func() { hangUp(r.conn) })
	r.awaitWrite(0, "old")
	return r
}

func textBlock(text string) []byte { return append([]byte(text), make([]byte, 4096-len(text))...) }

func (r *remote) write(block uint64, text string, fua bool) error {
	ctx, cancel := context.WithTimeout(r.t.Context(), waitTimeout)
	defer cancel()
	return r.conn.WriteAt(ctx, textBlock(text), block*4096, fua)
}

// awaitWrite writes to the owner. It retries, because a gateway with a short timeout may give up first.
func (r *remote) awaitWrite(block uint64, text string) {
	r.t.Helper()
	await(r.t, waitTimeout, "a write is answered", func() error { return r.write(block, text, true) })
}

// cutOff returns when the gateway knows that it has no owner.
func (r *remote) cutOff() {
	r.t.Helper()
	before := r.logged(ownerMissed)
	r.wire.Cut()
	r.awaitLogged(ownerMissed, before+1)
}

// cache cuts the gateway off and has it answer writes to the first blocks.
func (r *remote) cache(texts ...string) {
	r.t.Helper()
	r.cutOff()
	for block, text := range texts {
		if err := r.write(uint64(block), text, false); err != nil {
			r.t.Fatalf("a write under a lease: %v", err)
		}
	}
}

// holds returns an error unless an image begins with blocks of these texts.
func (s *site) holds(image string, texts ...string) error {
	var have []string
	s.contents(image, func(offset uint64, p []byte) {
		for i := 0; offset == 0 && i < len(texts); i++ {
			have = append(have, string(bytes.TrimRight(p[i*4096:][:4096], "\x00")))
		}
	})
	return unless(slices.Equal(have, texts), "%s holds %q, not %q", image, have, texts)
}

func (s *site) demandHolds(image string, texts ...string) {
	s.t.Helper()
	if err := s.holds(image, texts...); err != nil {
		s.t.Error(err)
	}
}

// TestGatewayComesBackToAnotherWriter cuts off a gateway that has answered writes, and has another write the same blocks.
func TestGatewayComesBackToAnotherWriter(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ClientAway = 2 * time.Second })
	r := newRemote(t, "--cache", "writeback")
	s := r.site
	r.cache("late 0", "late 1", "late 2")
	other := startGateway(t, []string{s.url()}, "--name", "other")
	other.exports().put(guestImage, 0, slices.Concat(textBlock("other 0"), textBlock("other 1")))
	r.wire.Heal()

	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	for _, err := range []error{r.conn.Flush(ctx), r.write(0, "later", false), r.conn.ReadAt(ctx, make([]byte, 4096), 0)} {
		if !errors.Is(err, wire.EIO) {
			t.Errorf("the guest that has lost its writes is answered %v", err)
		}
	}
	s.demandHolds(guestImage, "other 0", "other 1", "")
	kept := s.conflictImages(guestDirectory)
	if len(kept) != 1 || kept[0].ConflictOf != "disk" {
		t.Fatalf("the conflict images: %+v", kept)
	}
	s.demandHolds(kept[0].Name, "late 0", "late 1", "late 2", "")
	if c := s.awaitClient(guestDirectory, "remote", api.ClientEvicted); c.Refused != 3 || c.Reason == "" {
		t.Errorf("client list: %+v", c)
	}
	for what, says := range map[events.Lifecycle]string{events.Evicted: "another writer", events.WritesKept: kept[0].Image} {
		await(t, waitTimeout, "an event "+string(what), func() error {
			all := s.lifecycle(string(what))
			return unless(contains(strings.Join(all, "\n"), says), "none of %q says %q", all, says)
		})
	}
	disconnect(t, r.conn)
	r.exports().put(guestImage, 2*4096, textBlock("anew"))
	s.demandHolds(guestImage, "other 0", "other 1", "anew")
}

// TestGatewayDeliversWhatItAnswered kills a gateway that alone has some writes. No guest comes back to it.
func TestGatewayDeliversWhatItAnswered(t *testing.T) {
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ClientAway = 2 * time.Second })
	r := newRemote(t, "--cache", "writeback")
	r.cache("new 0", "new 1")
	r.kill()
	r.wire.Heal()
	r.site.demandHolds(guestImage, "old", "")
	r.start()
	await(t, waitTimeout, "the writes are delivered", func() error { return r.site.holds(guestImage, "new 0", "new 1") })
}

// TestGatewayDropsWhatItNeverAnswered ends the session of a write that waits for the owner. Nothing could refuse
// that write if it came later, over newer data.
func TestGatewayDropsWhatItNeverAnswered(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*remote, *net.UnixConn){
		"the guest hangs up": func(_ *remote, session *net.UnixConn) {
			_ = session.CloseWrite()
			_, _ = session.Read(make([]byte, 1)) // an error for the write, or the end: the gateway has noticed
		},
		"the gateway is killed": func(r *remote, _ *net.UnixConn) { r.kill(); r.start() },
		"the gateway restarts":  func(r *remote, _ *net.UnixConn) { r.terminate(); r.start() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRemote(t)
			end(r, r.strandWrite("never answered"))
			r.wire.Heal()
			r.exports().put(guestImage, 4096, textBlock("next")) // it would come after that write
			r.site.demandHolds(guestImage, "old", "next")
		})
	}
}

// strandWrite cuts the gateway off, and returns a session of which it has taken a write to the first block.
func (r *remote) strandWrite(text string) *net.UnixConn {
	r.t.Helper()
	const handshakeBytes, simpleReply = 18 + 10, 16
	session, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: r.socket})
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { _ = session.Close() }) // nothing is promised
	exchange := func(say []byte, hear int) []byte {
		heard := make([]byte, hear)
		_, sendErr := session.Write(say)
		_, err := io.ReadFull(session, heard)
		if err = errors.Join(sendErr, err); err != nil {
			r.t.Fatal(err)
		}
		return heard
	}
	_ = session.SetDeadline(time.Now().Add(waitTimeout)) // the exchange tells of a connection that is gone
	exchange(wire.AppendOption([]byte{0, 0, 0, 3}, wire.OptExportName, []byte(guestImage)), handshakeBytes)
	r.cutOff()
	write := wire.Request{Command: wire.CmdWrite, Length: 4096, Cookie: 1}
	beyond := wire.Request{Command: wire.CmdRead, Offset: 1 << 40, Length: 4096, Cookie: 2} // which the gateway refuses by itself
	if reply := exchange(beyond.Append(append(write.Append(nil), textBlock(text)...)), simpleReply); reply[simpleReply-1] != 2 {
		r.t.Fatalf("a write is answered without the owner: %x", reply)
	}
	return session
}

// TestGatewayRequestTimesOut keeps the owner away for longer than `--patience`. The session survives that.
func TestGatewayRequestTimesOut(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	r := newRemote(t, "--patience", "1s")
	began := time.Now()
	r.cutOff()
	err := r.write(0, "failed", false)
	if !errors.Is(err, wire.EIO) || time.Since(began) < time.Second {
		t.Errorf("after %s: %v", seconds(began), err)
	}
	for _, why := range []string{"no owner has served " + guestDirectory + " within 1s", "no connection to NATS at nats://" + r.wire.Addr()} {
		if r.logged(why) == 0 || err != nil && !contains(err.Error(), why) {
			t.Errorf("the guest's error and the log are to say %q: %v", why, err)
		}
	}
	r.wire.Heal()
	r.awaitWrite(1, "next")
	r.site.demandHolds(guestImage, "old", "next")
}

// TestGatewayWithReleasedReplica has the released version, which knows nothing of clients, follow what they write.
func TestGatewayWithReleasedReplica(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	west := newSite(t, "west")
	west.binary = firstRelease.program(t)
	west.start()
	r := newRemote(t, "--cache", "writeback")
	east := r.site
	peers(t, "vms", east, west)
	const loaded = guestDirectory + "/loaded"
	east.createImage(loaded, "8MiB")
	west.must("mirror", "add", guestDirectory)
	awaitLevel(t, east, west, guestDirectory)
	if e := east.refused(exitRefused, "busy", "image", "feature", "enable", loaded, events.FeatureShared); !contains(e.Message, "west") {
		t.Errorf("the refusal does not name the copy: %s", e.Message)
	}

	l := newLoad(t, 8<<20, loaded)
	l.pace = guestPace
	w := l.start(startGateway(t, []string{east.url()}).exports())
	w.awaitWrites(50)
	r.cache("refused") // for the notices of an eviction, and a conflict image
	east.must("client", "evict", guestDirectory, "remote")
	east.kill()
	east.start()
	r.wire.Heal()
	if err := r.write(0, "refused too", true); err == nil {
		t.Error("an evicted gateway writes")
	}
	w.awaitWrites(50)
	w.end()
	awaitLevel(t, east, west, guestDirectory)
	l.demandComplete(west)
	kept := east.conflictImages(guestDirectory)
	if len(kept) != 1 {
		t.Fatalf("the conflict images: %+v", kept)
	}
	sameContent(t, east, west, guestImage, loaded, kept[0].Name)
}
