package natsd

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/natsd/jsfile"
)

// A new version of the server may rename its variables or change their defaults.
func TestElectionsAreShortened(t *testing.T) {
	if !electionsShortened {
		t.Fatalf("the server's variables hold %v, %v, %v, %v, %v", minElectionTimeout, maxElectionTimeout, leaderHeartbeat, lostQuorumInterval, lostQuorumCheck)
	}
}

func TestRoutesDemandTheSecret(t *testing.T) {
	for secret, admitted := range map[string]bool{"ours": true, "theirs": false} {
		listener, err := routeTLS("ours", "n1")
		if err != nil {
			t.Fatal(err)
		}
		caller, err := routeTLS(secret, "n2")
		if err != nil {
			t.Fatal(err)
		}
		caller.RootCAs = listener.RootCAs // so that it is the listener that decides
		here, there := net.Pipe()
		go func() {
			_, _ = tls.Client(there, caller).Read(make([]byte, 1))
			_ = there.Close()
		}()
		if err := tls.Server(here, listener).HandshakeContext(t.Context()); (err == nil) != admitted {
			t.Errorf("secret %q: %v", secret, err)
		}
		_ = here.Close()
	}
}

func TestChooseKeyring(t *testing.T) {
	n1, n2, used := &Keyring{Node: "n1"}, &Keyring{Node: "n2"}, &Keyring{Node: "n3", InUse: true}
	given := &Keyring{Node: "n2", Given: true}
	for _, c := range []struct {
		offers   []*Keyring
		complete bool
		want     string
	}{
		{[]*Keyring{n2, n1}, true, "n1"},
		{[]*Keyring{n2, n1}, false, ""},
		{[]*Keyring{n2, nil}, true, ""},
		{[]*Keyring{n1, nil, used}, false, "n3"},
		{[]*Keyring{given, used}, false, "n3"},
		{[]*Keyring{given, nil}, true, ""},
		{[]*Keyring{n1, given}, true, "n2"},
	} {
		if got, ok := chooseKeyring(c.offers, c.complete); got.Node != c.want || ok != (c.want != "") {
			t.Errorf("%+v: %+v", c, got)
		}
	}
}

func TestNextRemovalStep(t *testing.T) {
	of := func(leaver *api.Server, others int, change func(*api.Servers)) api.Servers {
		var all api.Servers
		for i := range others {
			all.Servers = append(all.Servers, api.Server{ID: fmt.Sprint(i), Online: true, Current: true, Leader: i == 0})
		}
		if leaver != nil {
			leaver.ID = jsfile.PeerID("old")
			all.Servers = append(all.Servers, *leaver)
		}
		if change != nil {
			change(&all)
		}
		return all
	}
	dismissed := func(all *api.Servers) { all.Removed = []string{"old"} }
	for name, c := range map[string]struct {
		all  api.Servers
		step removalStep
		code fault.Code
	}{
		"unknown":          {of(nil, 3, nil), awaitRemoval, fault.NotFound},
		"one of three":     {of(&api.Server{}, 2, nil), awaitRemoval, fault.Busy},
		"another is dead":  {of(&api.Server{}, 3, func(all *api.Servers) { all.Servers[1].Online = false }), awaitRemoval, fault.Busy},
		"no leader":        {of(&api.Server{}, 3, func(all *api.Servers) { all.Servers[0].Leader = false }), awaitRemoval, fault.NoQuorum},
		"alive":            {of(&api.Server{Online: true, Streams: 2, Moving: 1}, 3, nil), evacuate, ""},
		"all are moving":   {of(&api.Server{Online: true, Streams: 2, Moving: 2}, 3, nil), awaitRemoval, ""},
		"another lags":     {of(&api.Server{Online: true}, 3, func(all *api.Servers) { all.Servers[1].Current = false }), awaitRemoval, ""},
		"empty":            {of(&api.Server{Online: true}, 3, nil), dismiss, ""},
		"dead":             {of(&api.Server{Streams: 2}, 3, nil), dismiss, ""},
		"not yet expelled": {of(&api.Server{}, 3, dismissed), awaitRemoval, ""},
		"being copied":     {of(nil, 3, func(all *api.Servers) { dismissed(all); all.Short = 1 }), awaitRemoval, ""},
		"done":             {of(nil, 3, dismissed), removalDone, ""},
	} {
		step, left, err := nextRemovalStep(c.all, "old")
		if step != c.step || fault.CodeOf(err) != c.code || left.Done != (step == removalDone) {
			t.Errorf("%s: step %d, %+v, %v", name, step, left, err)
		}
	}
}

// until repeats a try, each with a time of its own: a question during an election is lost.
func until(t *testing.T, what string, try func(context.Context) error) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); ; {
		ctx, cancel := context.WithTimeout(t.Context(), 2*replyTimeout)
		err := try(ctx)
		cancel()
		if err == nil {
			return
		}
		if time.Now().After(deadline) || !wait.Sleep(t.Context(), 50*time.Millisecond) {
			t.Fatalf("%s: %v", what, err)
		}
	}
}

// members starts a cluster with one server for each zone that is given.
func members(t *testing.T, zones ...string) (servers []*Server) {
	t.Helper()
	routes := clusterAddresses(t, len(zones))
	for i, address := range routes {
		cfg := clustered(t.TempDir(), fmt.Sprint("n", i+1), address, routes)
		cfg.Cluster.Name, cfg.Cluster.Zone = "a site", zones[i]
		servers = append(servers, start(t, cfg))
	}
	return servers
}

// A server that is asked to remove itself stops before it has answered.
func TestStoppingMemberHasTheCallerTryAgain(t *testing.T) {
	t.Parallel()
	at := clusterAddresses(t, Replicas)
	m := start(t, clustered(t.TempDir(), "n1", at[0], at)).Member()
	stopping, stop := context.WithCancel(t.Context())
	stop()
	_, listing := m.Servers(stopping)
	_, removing := m.Remove(stopping, api.ServerRemoval{Node: "n1"})
	if fault.CodeOf(listing) != fault.NotReady || fault.CodeOf(removing) != fault.NotReady {
		t.Errorf("%v; %v", listing, removing)
	}
}

// A single server that was killed at its first start leaves its probe, and no site.
func TestFolderWithAProbeIsMarkedAsAMembers(t *testing.T) {
	t.Parallel()
	at, dir := clusterAddresses(t, Replicas), t.TempDir()
	if err := os.MkdirAll(jsfile.StreamFolder(dir, jsfile.ProbeStream), 0o700); err != nil {
		t.Fatal(err)
	}
	start(t, clustered(dir, "n1", at[0], at))
	if !must(Clustered(dir))(t) {
		t.Error("its next start would take the cluster's streams for a single server's")
	}
}

// Taken for a single server's, the store would grow into its own cluster.
func TestMemberThatLostItsMarkIsStillOne(t *testing.T) {
	t.Parallel()
	at, dir := clusterAddresses(t, Replicas), t.TempDir()
	start(t, clustered(dir, "n1", at[0], at)).Stop()
	if err := os.Remove(filepath.Join(dir, clusteredFile)); err != nil {
		t.Fatal(err)
	}
	if !must(Clustered(dir))(t) {
		t.Error("its next start would take the cluster's streams for a single server's")
	}
}

// A server whose disk is full shuts JetStream down, and NATS never starts it again.
func TestMemberReturnsAfterItsStoreFailed(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	servers := members(t, "", "", "")
	failing := servers[2]
	if id := failing.srv().Node(); id != jsfile.PeerID("n3") {
		t.Fatalf("NATS calls n3 %s, not %s", id, jsfile.PeerID("n3"))
	}
	nc, err := nats.Connect("", failing.InProcess(), patient())
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	publish := func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, err := js.Publish(ctx, "s", nil)
		return err
	}
	until(t, "the stream is made", func(ctx context.Context) error {
		if awaited, err := failing.Member().Awaited(ctx); len(awaited) > 0 || err != nil {
			return fmt.Errorf("%v: %w", awaited, err)
		}
		_, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "S", Subjects: []string{"s"}, Replicas: Replicas})
		return err
	})
	if err := failing.srv().ShutdownJetStream(); err != nil {
		t.Fatal(err)
	}
	if err := failing.Healthy(); err == nil || !strings.Contains(err.Error(), "shut down") {
		t.Errorf("its health: %v", err)
	}
	until(t, "its clients are served by the others", publish)
	until(t, "it is back", func(ctx context.Context) error {
		all, err := servers[0].Member().Servers(ctx)
		if err != nil || len(all.Servers) != Replicas || !all.Servers[2].Current || all.Servers[2].Streams != 1 || all.Short > 0 {
			return fmt.Errorf("%+v: %w", all, err)
		}
		return failing.Healthy()
	})
	servers[0].Stop()
	until(t, "it makes a majority", publish)
}

// lineHook is a log's output, which calls a function for each line.
type lineHook func(line string)

func (f lineHook) Write(p []byte) (int, error) { f(string(p)); return len(p), nil }

// While JetStream opens its streams it acts as a single server: it reports that the rest do not exist, and gives the old
// state of those that it has opened.
func TestMemberAnswersNothingWhileItOpensItsStreams(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	opening, resume := make(chan struct{}), make(chan struct{})
	var servers []*Server
	routes := clusterAddresses(t, Replicas)
	for i, address := range routes {
		cfg := clustered(t.TempDir(), fmt.Sprint("n", i+1), address, routes)
		cfg.Log = slog.New(slog.NewTextHandler(lineHook(func(line string) {
			if strings.Contains(line, "Starting restore for stream") {
				close(opening)
				<-resume
			}
		}), &slog.HandlerOptions{Level: slog.LevelDebug}))
		servers = append(servers, start(t, cfg))
	}
	client, returning := must(connectLocal(servers[0]))(t), servers[2].Member()
	until(t, "the member has the stream", func(ctx context.Context) error {
		_, err := client.js.CreateStream(ctx, jetstream.StreamConfig{Name: "S", Replicas: Replicas})
		if awaited, _ := returning.Awaited(ctx); err != nil || len(awaited) > 0 || len(returning.streams()) == 0 {
			return fmt.Errorf("%v: %w", awaited, err)
		}
		return nil
	})
	revived := make(chan error, 1)
	go func() { revived <- returning.revive(t.Context()) }()
	<-opening
	for range 100 { // the first reply counts
		until(t, "the leader replies", func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			_, err := client.js.Stream(ctx, "S")
			if errors.Is(err, jetstream.ErrStreamNotFound) {
				t.Error(err)
				return nil
			}
			return err
		})
	}
	close(resume)
	if err := <-revived; err != nil {
		t.Fatal(err)
	}
}
