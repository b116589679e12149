package client_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"slices"
	"testing"

	"tidemark/events"
	"tidemark/internal/gateway"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/proto/api"
)

// freezing is a freeze that a gateway has begun. The test plays its freezer.
type freezing struct {
	images []string
	frozen func()
	thaw   <-chan struct{}
	gone   <-chan struct{} // the gateway no longer waits, which thaws too
	result chan error
}

func (s *site) freezingHost(name string, writeback bool) (*host, <-chan freezing) {
	begun := make(chan freezing, 1)
	freezer := func(ctx context.Context, images []string, frozen func(), thaw <-chan struct{}) error {
		f := freezing{images, frozen, thaw, ctx.Done(), make(chan error, 1)}
		begun <- f
		select {
		case err := <-f.result:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return s.host(name, gateway.Config{Writeback: writeback, Freezer: freezer}), begun
}

func (s *site) snapFrozen(name string) <-chan error {
	done := make(chan error, 1)
	go func() {
		_, err := try(s, api.SnapCreate, api.SnapCreateRequest{Snapshot: name, Freeze: true})
		done <- err
	}()
	return done
}

func (s *site) wantFreezeFailed(done <-chan error, texts ...string) {
	s.t.Helper()
	s.wantError("the snapshot", <-done, "busy", texts...)
	if left := ask(s, api.SnapList, api.ImageRequest{}); len(left) > 0 {
		s.t.Fatalf("snapshots are left: %+v", left)
	}
}

func TestEveryGatewayFreezes(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	a, atA := s.freezingHost("a", true)
	b, atB := s.freezingHost("b", false)
	writer := a.connect()
	b.connect()
	round := func(result error, letter byte) <-chan error {
		done := s.snapFrozen("s")
		first, second := <-atA, <-atB
		if !slices.Equal(first.images, []string{directory + "/n"}) {
			t.Errorf("%q are frozen", first.images)
		}
		second.frozen()
		must(t, <-writer.begin(0, letter, false)) // a freeze writes, and may need the right to
		first.frozen()
		<-first.thaw
		<-second.thaw
		must(t, <-writer.begin(0, 'z', true)) // so does a thaw
		first.result <- nil
		second.result <- result
		return done
	}
	s.wantFreezeFailed(round(errors.New("thawed\nearly"), 'x'), "gateway b: thawed?early")
	must(t, <-round(nil, 'y'))
	if all := ask(s, api.SnapList, api.ImageRequest{}); len(all) != 1 || !all[0].Frozen {
		t.Errorf("the snapshots are %+v", all)
	}
	if cells, err := s.connect(s.owner.Exports(), "n@s").read(); err != nil || cells[0] != 'y' {
		t.Errorf("the snapshot has %q, %v", cells, err)
	}
}

func TestGatewayThawsWithoutItsOwner(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := withImage(t)
	a, atA := s.freezingHost("a", false)
	b, atB := s.freezingHost("b", false)
	a.connect()
	b.connect()
	done := s.snapFrozen("s")
	first, second := <-atA, <-atB
	first.frozen()
	s.sever("a")
	<-first.gone
	<-second.thaw
	second.result <- errors.New("it was killed")
	s.wantFreezeFailed(done, "gateway a: its connection has ended")
	s.await("a is away", func() bool { return s.known("a").State != api.ClientConnected })
	s.wantFreezeFailed(s.snapFrozen("s"), "(a) has n open, and is not connected")
}

func TestClientWithoutHooksPreventsAFreeze(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	s.host("old", gateway.Config{}).connect()
	s.wantFreezeFailed(s.snapFrozen("s"), "(old) has n open", "runs no hooks")
}

func TestNoFreezeAfterAGuestHasVanished(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := withImage(t)
	a, _ := s.freezingHost("a", false)
	a.connect().put(0, 'x')
	s.sever("a")
	s.await("a is away", func() bool { return s.known("a").State != api.ClientConnected })
	ask(s, api.ClientEvict, api.ClientRequest{Client: "a"})
	s.wantFreezeFailed(s.snapFrozen("s"), "a writer has not closed")

	b, _ := s.freezingHost("b", false)
	ask(s, api.ImageFeature, api.ImageFeatureRequest{Image: "n", Feature: events.FeatureShared, Enabled: true}) // it gets no reservation
	b.connect().put(0, 'y').drop()
	s.wantFreezeFailed(s.snapFrozen("s"), "a writer has not closed")
	b.connect().put(0, 'z').disconnect()
	must(t, <-s.snapFrozen("s"))
}

func TestGuestThatVanishesAfterAHandOverDoesNotCount(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	a, _ := s.freezingHost("a", false)
	b, _ := s.freezingHost("b", false)
	first := a.connect().put(0, 'x')
	s.handOver()
	b.connect().put(0, 'y').disconnect()
	first.wantEIO().drop()
	s.await("a closes the image", func() bool { return s.mode("a") == "closed" })
	must(t, <-s.snapFrozen("s"))
}

func TestGuestThatVanishesWithoutASuccessorCounts(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	a, _ := s.freezingHost("a", false)
	a.connect().put(0, 'x')
	s.handOver()
	ask(s, api.ClientEvict, api.ClientRequest{Client: "a"})
	s.wantFreezeFailed(s.snapFrozen("s"), "a writer has not closed")
}

func TestGatewayVouchesForOneProgramOnly(t *testing.T) {
	s := withImage(t)
	a, atA := s.freezingHost("a", false)
	server := nbd.New(nbd.Config{Exports: a.client.Exports(), Log: s.Log})
	dialer := func(network, address string) func() {
		listener, err := new(net.ListenConfig).Listen(s.ctx, network, address)
		must(t, err)
		sitetest.Run(t, func(ctx context.Context) error { return server.Serve(ctx, listener) })
		return func() {
			conn, err := nbdclient.Dial(s.ctx, network, listener.Addr().String(), directory+"/n")
			must(t, err)
			t.Cleanup(func() { _ = conn.Close(context.Background()) })
		}
	}
	if runtime.GOOS != "linux" {
		t.Skip("only Linux names the process at a socket")
	}
	local, remote := dialer("unix", fmt.Sprint("@tidemark-freeze-", os.Getpid())), dialer("tcp", "127.0.0.1:0")
	local()
	local() // one program may have several connections
	done := s.snapFrozen("s")
	f := <-atA
	remote()
	f.frozen()
	<-f.thaw
	f.result <- nil
	s.wantFreezeFailed(done, "has opened an image meanwhile")
	s.wantFreezeFailed(s.snapFrozen("s"), "has several NBD clients")
}
