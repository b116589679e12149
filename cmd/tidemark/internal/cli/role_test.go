package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/daemon/program"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
	"tidemark/internal/stream/bus"
	"tidemark/services/replayer"
)

// twoSites are a primary and a replica of directories of the pool vms.
type twoSites struct {
	t          testing.TB
	east, west *serving
}

// mirroredPair starts two sites, with directories at east that west follows to their end.
func mirroredPair(t testing.TB, directories ...string) *twoSites {
	t.Helper()
	p := &twoSites{
		t:    t,
		east: startServe(t, "--data", t.TempDir(), "--site", "east", "--node", "e1"),
		west: startServe(t, "--data", t.TempDir(), "--site", "west", "--node", "w1"),
	}
	p.mirror(directories...)
	return p
}

// mirror creates directories at east that west follows to their end.
func (p *twoSites) mirror(directories ...string) {
	p.t.Helper()
	p.must(p.east, "", "pool", "create", "vms")
	token := p.must(p.east, "", "mirror", "peer", "create-token", "vms")
	p.must(p.west, "", "pool", "create", "vms")
	p.must(p.west, token, "mirror", "peer", "import-token", "vms")
	for _, d := range directories {
		p.must(p.east, "", "image", "create", d+"/disk", "--size", "1MiB", "--object-size", "64KiB")
		p.must(p.west, "", "mirror", "add", d)
	}
	p.level(p.west, len(directories))
}

// await runs a command at a site until it succeeds.
func (p *twoSites) await(at *serving, what string, args ...string) {
	p.t.Helper()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for deadline := time.Now().Add(testTimeout); ; <-tick.C {
		code, _, messages := tidemark(p.t, "", append(args, "--nats-url", at.values["nats"])...)
		if code == 0 {
			return
		}
		if time.Now().After(deadline) {
			p.t.Fatalf("in vain: %s: %s", what, messages)
		}
	}
}

// must runs a command at a site, which succeeds.
func (p *twoSites) must(at *serving, in string, args ...string) string {
	p.t.Helper()
	code, out, messages := tidemark(p.t, in, append(args, "--nats-url", at.values["nats"])...)
	if code != 0 {
		p.t.Fatalf("%v: exit code %d: %s", args, code, messages)
	}
	return out
}

// level waits until a site follows everything to its end.
func (p *twoSites) level(at *serving, directories int) {
	p.t.Helper()
	deadline := time.Now().Add(testTimeout)
	for tick := time.NewTicker(20 * time.Millisecond); ; <-tick.C {
		var states []overview.Mirror
		if err := json.Unmarshal([]byte(p.must(at, "", "mirror", "status", "vms", "-o", "json")), &states); err != nil {
			p.t.Fatal(err)
		}
		level := 0
		for _, s := range states {
			if s.State == "replaying" && s.Primary != "" && s.Entries == 0 && s.Position.Tag() > 0 {
				level++
			}
		}
		if level == directories {
			tick.Stop()
			return
		}
		if time.Now().After(deadline) {
			p.t.Fatalf("in vain: %+v", states)
		}
	}
}

// One command demotes or promotes a pool with more directories than may change their role at a
// time.
func TestPoolOfManyChangesItsRole(t *testing.T) {
	tier.Long(t)
	var names []string
	for i := range roleChangesMax + 3 {
		names = append(names, fmt.Sprintf("vms/d%02d", i))
	}
	p := mirroredPair(t, names...)
	want := fmt.Sprintf("%d of %d directories of pool vms", len(names), len(names))
	for _, step := range []struct {
		at   *serving
		verb string
	}{{p.east, "demote"}, {p.west, "promote"}} {
		start := time.Now()
		code, out, messages := tidemark(t, "", "mirror", step.verb, "vms", "--nats-url", step.at.values["nats"])
		t.Logf("%s of %d directories: %s", step.verb, len(names), time.Since(start))
		if code != 0 || !strings.Contains(messages, want) || strings.Count(out, "vms/d") != len(names) {
			t.Fatalf("%s: exit code %d: %s%s", step.verb, code, messages, out)
		}
	}
	for _, name := range names {
		p.must(p.west, "", "image", "meta", "set", name+"/disk", "key", "value")
	}
}

// A peer that is gone can be removed, with what followed it: nothing waits for it.
func TestUnreachablePeerIsRemoved(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	p := mirroredPair(t, "vms/a", "vms/b", "vms/c")
	at := p.west.values["nats"]
	p.must(p.east, "", "mirror", "demote", "vms/c")
	p.must(p.west, "", "mirror", "promote", "vms/c")
	p.east.stop(t)
	quick := func(code int, says string, args ...string) {
		t.Helper()
		start := time.Now()
		got, _, messages := tidemark(t, "", append(args, "--nats-url", at)...)
		if got != code || !strings.Contains(messages, says) {
			t.Errorf("%v: exit code %d, want %d: %s", args, got, code, messages)
		}
		sitetest.Prompt(t, args[0]+" "+args[1], start, 5*time.Second)
	}
	// A copy is removed although its primary cannot be told.
	quick(0, "", "mirror", "remove", "vms/a")
	quick(3, "no directory", "mirror", "remove", "vms/a")
	quick(5, "site east may be primary and cannot be asked", "mirror", "promote", "vms/b")
	quick(0, "whether site east has everything is not known", "mirror", "demote", "vms/c")
	quick(5, "site east may be primary and cannot be asked", "mirror", "promote", "vms/c")
	// Without the peer its word is not needed: what was given up in order is taken back.
	quick(0, "", "mirror", "peer", "remove", "vms", "east")
	quick(0, "", "mirror", "promote", "vms/c")
	quick(5, "the other site is still primary of vms/b", "mirror", "promote", "vms/b")
	quick(0, "vms/b: forced: gives up ", "mirror", "promote", "--force", "vms/b")
	quick(0, "", "image", "meta", "set", "vms/b/disk", "key", "value")
	quick(0, "", "mirror", "disable", "vms")
	quick(5, "mirror enable vms", "mirror", "add", "vms/new")
	// The copy that the removal has kept may be the last one, so it comes back without a peer.
	quick(0, "", "mirror", "add", "vms/a")
}

// BenchmarkFailOver is the time from the demotion at one site to the first entry that the
// other one has logged, with a replica that is level.
func BenchmarkFailOver(b *testing.B) {
	p := mirroredPair(b, "vms/a")
	from, to := p.east, p.west
	for b.Loop() {
		p.must(from, "", "mirror", "demote", "vms/a")
		p.must(to, "", "mirror", "promote", "vms/a")
		p.must(to, "", "image", "meta", "set", "vms/a/disk", "key", "value")
		from, to = to, from
		b.StopTimer()
		p.level(to, 1)
		b.StartTimer()
	}
}

// BenchmarkForcedFailOver is the time from a promotion by force, while the primary's site is
// gone, to the first entry that is logged.
func BenchmarkForcedFailOver(b *testing.B) {
	for b.Loop() {
		b.StopTimer()
		p := mirroredPair(b, "vms/a")
		p.east.stop(b)
		b.StartTimer()
		p.must(p.west, "", "mirror", "promote", "--force", "vms/a")
		p.must(p.west, "", "image", "meta", "set", "vms/a/disk", "key", "value")
	}
}

// A lost primary that returns after many writes elsewhere follows from its old position, without a new first sync.
func TestLostPrimaryFollowsWhenItIsBack(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	data := t.TempDir()
	east := func() *serving { return startServe(t, "--data", data, "--site", "east", "--node", "e1") }
	p := &twoSites{t: t, east: east(), west: startServe(t, "--data", t.TempDir(), "--site", "west", "--journal-checkpoint-age", "100ms")}
	p.mirror("vms/a")
	p.east.stop(t)
	p.must(p.west, "", "mirror", "promote", "--force", "vms/a")
	disk := siteUnderTest{p.west}.dial(t, "vms/a/disk")
	for range 3 * bus.TrimSlack >> 20 {
		if err := disk.WriteAt(t.Context(), bytes.Repeat([]byte{0xab}, 1<<20), 0, false); err != nil {
			t.Fatal(err)
		}
	}
	if out := p.must(p.west, "", "journal", "status", "vms/a"); !strings.Contains(out, "east.e1") {
		t.Errorf("the journal waits for nobody:\n%s", out)
	}
	p.east = east()
	p.must(p.east, "", "mirror", "demote", "vms/a")
	p.level(p.east, 1)
	p.must(p.east, "", "mirror", "verify", "vms/a")
}

// A forced promotion is never silent about its loss, however policy answers the question before it.
func TestForcedPromotionSaysItsLoss(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		delay time.Duration
		err   error
		says  string
	}{
		"policy is slow": {delay: program.DefaultTimeouts().Loss + admin.RetryDelay, says: "gives up 3 entries"},
		"policy fails":   {err: fault.New(fault.Timeout, "read the state of the site"), says: "how much is not known"},
	} {
		t.Run(name, func(t *testing.T) {
			if c.delay > 0 {
				tier.Long(t)
			}
			site := sitetest.Start(t, "west")
			stop, err := rpc.Serve(t.Context(), site.Bus.Conn(), slog.New(slog.DiscardHandler),
				api.DirectoryResolve.Handle(func(ctx context.Context, _ events.DirectoryName) (api.Directory, error) {
					wait.Sleep(ctx, c.delay)
					return api.Directory{ID: "d", Role: events.Slave, State: overview.Mapped}, c.err
				}),
				api.PeerList.Handle(func(context.Context, api.Pool) ([]api.Peer, error) { return nil, nil }),
				api.MirrorPromote.Handle(func(context.Context, api.Promote) (api.Directory, error) {
					return api.Directory{ID: "d", Role: events.Master, State: overview.Mapped}, nil
				}),
				api.DirectoryStatus.Handle("d", func(context.Context, api.Nothing) (api.Status, error) {
					return api.Status{Role: events.Master, Ahead: &api.Ahead{Known: true, Entries: 3}}, nil
				}))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(stop)
			code, _, messages := tidemark(t, "", "mirror", "promote", "--force", "vms/db", "--nats-url", site.Server.URL())
			if code != 0 || !strings.Contains(messages, c.says) {
				t.Errorf("exit code %d: %q, want %q", code, messages, c.says)
			}
		})
	}
}

// A promotion needs the latest demotion. East is demoted; west is promoted, written and demoted,
// and east has not followed that. East's journal ends with a demotion, but not with the latest
// one.
func TestPromotionNeedsTheLastDemotion(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	data := t.TempDir()
	p := &twoSites{
		t:    t,
		east: startServe(t, "--data", data, "--site", "east", "--node", "e1", "--services", "policy,notifier,journal"),
		west: startServe(t, "--data", t.TempDir(), "--site", "west", "--node", "w1"),
	}
	startReplayer := func() *serving {
		return startServe(t, "--data", data, "--node", "e1", "--services", "replayer", "--nats-url", p.east.values["nats"])
	}
	replayer := startReplayer()
	p.mirror("vms/a")
	p.must(p.east, "", "mirror", "demote", "vms/a")
	p.must(p.west, "", "mirror", "promote", "vms/a")
	p.level(p.east, 1)
	replayer.stop(t)
	p.must(p.west, "", "image", "meta", "set", "vms/a/disk", "turn", "west")
	p.must(p.west, "", "mirror", "demote", "vms/a")
	code, _, messages := tidemark(t, "", "mirror", "promote", "vms/a", "--nats-url", p.east.values["nats"])
	if code != 5 || !strings.Contains(messages, "how far its copy here has come is unknown") {
		t.Errorf("east is promoted without west's turn: exit code %d: %s", code, messages)
	}
	startReplayer()
	p.await(p.east, "east has west's turn", "mirror", "promote", "vms/a")
	if out := p.must(p.east, "", "image", "meta", "get", "vms/a/disk", "turn"); !strings.Contains(out, "west") {
		t.Errorf("west's turn is lost: %s", out)
	}
}

// spread is a site whose replicas lie at nodes of their own, and the primary's.
type spread struct {
	t     *testing.T
	east  *serving
	west  siteUnderTest
	key   string
	names []string // of the directories, each with an image of 1 MiB
}

// newSpread has four directories followed at a node n1, whose data folder is first.
func newSpread(t *testing.T, first string) (s *spread, n1 *serving) {
	t.Helper()
	data := t.TempDir()
	s = &spread{
		t: t, key: filepath.Join(data, "site.nk"), names: []string{"vms/a", "vms/b", "vms/c", "vms/d"},
		east: startServe(t, "--data", t.TempDir(), "--site", "east", "--node", "e1"),
		west: siteUnderTest{startServe(t, "--data", data, "--site", "west", "--services", "policy,notifier")},
	}
	n1 = s.node("n1", first)
	p := &twoSites{t: t, east: s.east, west: s.west.serving}
	p.mirror()
	for _, d := range s.names { // all comes by the first sync: the journals at west hold nothing
		p.must(s.east, "", "image", "create", d+"/disk", "--size", "1MiB")
		p.must(s.east, "", "image", "fill", d+"/disk", "--offset", "0", "--length", "1MiB", "--pattern", "ab")
		s.west.run(t, "", "mirror", "add", d)
	}
	p.level(s.west.serving, len(s.names))
	s.west.run(t, "", "mirror", "placement", "--throttle", "0s")
	return s, n1
}

func (s *spread) node(name, folder string) *serving {
	s.t.Helper()
	node := startServe(s.t, "--data", folder, "--node", name, "--nats-url", s.west.values["nats"], "--site-key", s.key, "--services", "journal,replayer")
	sitetest.Eventually(s.t, "the site knows "+name, func() bool { return slices.Contains(s.west.daemons(s.t)[name].Services, events.ServiceReplayer) })
	return node
}

// promoted makes everything primary at west by force, and demands that the images are whole, at n1.
func (s *spread) promoted() {
	s.t.Helper()
	for _, d := range s.names {
		s.west.run(s.t, "", "mirror", "promote", "--force", d)
		if at := s.west.directory(s.t, d).Node; at != "n1" {
			s.t.Errorf("%s was promoted at node %s", d, at)
		}
		if i := shownJSON[api.Image](s.t, s.west, "image", "info", d+"/disk"); i.UsedBytes != 1<<20 {
			s.t.Errorf("%s has %d bytes", d, i.UsedBytes)
		}
	}
}

// The primary is lost, and then a second node joins: what is complete stays where it is, also when
// its node is started again. What has no copy yet goes to the new node.
func TestReplicasStayWhenThePrimaryIsLost(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *replayer.Timeouts) { to.Stall = 4 * time.Second })
	first := t.TempDir()
	s, n1 := newSpread(t, first)
	s.east.stop(t)
	facts := func(stream, with string) int {
		return strings.Count(s.west.run(t, "", "events", "--stream", stream), with)
	}
	sitetest.Eventually(t, "it is known that the primary is not heard", func() bool { return facts(events.StreamPositions, `"unheard":true`) == len(s.names) })
	s.node("n2", t.TempDir())
	s.west.run(t, "", "mirror", "add", "vms/new")
	sitetest.Eventually(t, "the new one is at n2", func() bool { return s.west.directory(t, "vms/new").Node == "n2" })
	n1.stop(t)
	sitetest.Eventually(t, "they wait for their node", func() bool {
		d := s.west.directory(t, s.names[0])
		return d.State == overview.Stalled && d.MappedTo == "n1" && strings.Contains(d.Reason, "its primary is not heard")
	})
	s.node("n1", first)
	sitetest.Eventually(t, "n1 has them again", func() bool { return s.west.daemons(t)["n1"].Directories == len(s.names) })
	s.promoted()
	if n := facts(events.StreamDirectories, `"node":"n2"`); n != 1 {
		t.Errorf("%d directories were mapped to n2", n)
	}
}

// The primary is lost while replicas are on their way to a node that has nothing of them yet. A
// forced promotion takes the complete copies, wherever they are; while their node does not run it
// is refused, and names it.
func TestForcedPromotionWhileReplicasMove(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	first := t.TempDir()
	s, n1 := newSpread(t, first)
	for _, d := range s.names {
		s.west.run(t, "", "mirror", "set", d, "--limit", "1KiB")
	}
	s.node("n2", t.TempDir())
	var moved []string
	sitetest.Eventually(t, "the surplus is on its way", func() bool {
		moved = nil
		for _, d := range s.names {
			if s.west.directory(t, d).Node == "n2" {
				moved = append(moved, d)
			}
		}
		return len(moved) == 2
	})
	s.east.stop(t)
	n1.stop(t)
	if code, _, messages := s.west.try(t, "", "mirror", "promote", "--force", moved[0]); code != 5 || !strings.Contains(messages, "the complete one is at node n1") {
		t.Errorf("without a complete copy: exit code %d: %s", code, messages)
	}
	s.node("n1", first)
	s.promoted()
}

// A node that the site's peers would reject fails at startup, with an error that names the missing key.
func TestNodeWithAnotherSiteKeyIsRefused(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	guarded, data := t.TempDir(), t.TempDir()
	east := startServe(t, "--data", guarded, "--site", "east", "--auth")
	west := siteUnderTest{startServe(t, "--data", data, "--site", "west")}
	creds := filepath.Join(guarded, "operator.nk")
	siteUnderTest{east}.run(t, "", "pool", "create", "vms", "--creds", creds)
	token := siteUnderTest{east}.run(t, "", "mirror", "peer", "create-token", "vms", "--creds", creds)
	west.run(t, "", "pool", "create", "vms")
	west.run(t, token, "mirror", "peer", "import-token", "vms")
	flags := []string{"--data", t.TempDir(), "--node", "n2", "--nats-url", west.values["nats"]}
	refused := launchServe(t, flags...)
	if code := refused.wait(t); code != 5 || !strings.Contains(refused.log.String(), "--site-key") {
		t.Errorf("exit code %d: %s", code, refused.log)
	}
	startServe(t, append(flags, "--site-key", filepath.Join(data, "site.nk"))...)
}
