//go:build medium || long

package releases_test

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// shrink lowers a stream's limit to what it holds and some more bytes.
func shrink(t *testing.T, js jetstream.JetStream, stream string, more int64) {
	t.Helper()
	s, err := js.Stream(t.Context(), stream)
	if err == nil {
		cfg := s.CachedInfo().Config
		cfg.MaxBytes = int64(s.CachedInfo().State.Bytes) + more
		_, err = js.UpdateStream(t.Context(), cfg)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// compact has a running site without keys compact its streams.
func compact(t *testing.T, s *harness.Site) {
	t.Helper()
	harness.Pad(t, s.JetStream(), harness.IdleFact())
	s.AwaitBarred()
}

// demandBarred waits until a process of an earlier release has failed, and says why.
func demandBarred(t *testing.T, p *harness.Process, why string) {
	t.Helper()
	if code := p.ExitCode(t); code == 0 || p.Out.String() != "" || !harness.Contains(p.LastWords(), why) {
		t.Errorf("%s printed %q, and ended with exit code %d\n%s", p.Name, p.Out.String(), code, p.LastWords())
	}
}

const (
	serveBarred = "upgrade_tidemark_to_run_this_site"
	gateBarred  = "upgrade_tidemark_to_read_this_stream"
)

// TestSiteThatAReleaseHasFilled upgrades a site that cannot assign its directories any more. It recovers, and works
// with the commands, the gateway and a peer of that release, whose `serve` refuses it from then on.
func TestSiteThatAReleaseHasFilled(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.EachEarlyRelease(t, func(t *testing.T, old string) {
		east, west := harness.NewSite(t, "east"), harness.NewSite(t, "west")
		east.Binary, west.Binary = old, old
		east.Start()
		west.Start()
		harness.Peers(t, "vms", east, west)
		east.CreateImage("vms/old/disk", "8MiB")
		east.Put("vms/old/disk", 0, harness.TextBlock("before"))
		js := east.JetStream()
		harness.Pad(t, js, harness.IdleFact())
		harness.Pad(t, js, &events.ReleaseAcknowledged{Operation: "none", Directory: "none", Node: "none"})
		shrink(t, js, events.StreamDirectories, 0)
		shrink(t, js, events.StreamNotifications, 0)
		if r := east.Run("dir", "create", "vms/more"); r.Code == 0 {
			t.Fatalf("the streams are not full: %s", r)
		}
		east.Terminate()

		east.Binary = harness.Program
		east.Start()
		east.AwaitBarred()
		east.AwaitHolds("vms/old/disk", "before")
		east.Binary = old // from here on only for commands
		for _, command := range []string{"status", "dir list", "pool list", "mirror peer list vms", "events"} {
			east.Must(strings.Fields(command)...)
		}
		liveTogether(t, east, west)
		g := harness.NewGateway(t, []string{east.URL()})
		g.Binary = harness.SecondRelease.Program(t)
		g.Start()
		g.Exports().DemandHolds("vms/old/disk", "before")
		g.Terminate()

		for _, service := range harness.Services {
			flags := []string{"--node", "other", "--services", service, "--nats-url", east.URL(), "--http", sitetest.FreeAddress(t)}
			if service == events.ServiceJournal || service == events.ServiceReplayer {
				flags = append(flags, "--nbd", sitetest.FreeAddress(t))
			}
			demandBarred(t, east.ServeAt(t.TempDir(), service, flags...), serveBarred)
		}
		east.Terminate()
		copies, streams := copyFiles(east), controlBlocks(east)
		demandBarred(t, east.Launch(), serveBarred)
		if !maps.Equal(copies, copyFiles(east)) || !maps.Equal(streams, controlBlocks(east)) {
			t.Error("the release has changed the site")
		}
		east.Binary = harness.Program
		east.Start()
		east.AwaitHolds("vms/old/disk", "before")
		if r := east.Run("access", "compare"); r.Code != 0 || harness.Contains(east.LastWords(), "was a backup restored") {
			t.Errorf("the site counts as restored: %s", r)
		}
	})
}

// controlBlocks returns the content of the files with the messages of the control streams, by path.
func controlBlocks(s *harness.Site) map[string]string {
	s.T.Helper()
	all := map[string]string{}
	for _, stream := range events.CompactedStreams() {
		blocks, _ := filepath.Glob(filepath.Join(s.Data(), "nats/jetstream/*/streams", stream, "msgs/*.blk"))
		for _, block := range blocks {
			content, err := os.ReadFile(block)
			if err != nil {
				s.T.Fatal(err)
			}
			all[block] = string(content)
		}
	}
	return all
}

// TestReleasedProcessesAtAnOutsideServer runs a gate and a policy service of a release beside the site's own. Compaction
// waits for each, and neither starts again afterwards.
func TestReleasedProcessesAtAnOutsideServer(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.EachEarlyRelease(t, func(t *testing.T, old string) {
		i := harness.Install(t, "east")
		i.StartAll()
		i.CreateImage("vms/prod/a", "8MiB")
		users := filepath.Join(i.Dir, "users.conf")
		launch := func(part string) *harness.Process {
			command, environment := i.Unit("tidemark-" + part + ".service")
			command[0] = old
			if at := slices.Index(command, "--follow"); at >= 0 {
				command = append(command[:at+1], users) // without --reload
			} else {
				command = append(command, "--node", "old", "--data", t.TempDir())
			}
			return harness.StartProcess(t, "old "+part, filepath.Join(i.Dir, "old-"+part+".log"), slices.Concat([]string{"env"}, environment, command)...)
		}
		gate, policy := launch("gate"), launch("policy")
		policy.AwaitReady(t)
		harness.Await(t, harness.WaitTimeout, "the old gate writes its file", func() error { _, err := os.Stat(users); return err })
		nc, err := nats.Connect(i.URL(), i.Key("policy").Options()...)
		if err != nil {
			t.Fatal(err)
		}
		defer nc.Close()
		js, _ := jetstream.New(nc) // it fails only for its options
		harness.Pad(t, js, harness.IdleFact())
		shrink(t, js, events.StreamDirectories, 4096)
		awaitHeldUp(i.Site, "node old, the gate at 127.0.0.1")
		policy.Stop(t)
		awaitHeldUp(i.Site, ": the gate at 127.0.0.1")
		gate.Stop(t)
		i.Process = i.Parts["policy"]
		i.AwaitBarred()

		if err := os.WriteFile(users, []byte("as it was"), 0o600); err != nil {
			t.Fatal(err)
		}
		demandBarred(t, launch("gate"), gateBarred)
		if text, err := os.ReadFile(users); string(text) != "as it was" {
			t.Errorf("the old gate has written %q: %v", text, err)
		}
		demandBarred(t, launch("policy"), serveBarred)
		i.CreateImage("vms/next/a", "8MiB")
		i.StopAll()
	})
}

// awaitHeldUp waits until `status` says which processes keep the site from compacting.
func awaitHeldUp(s *harness.Site, by string) {
	s.T.Helper()
	harness.Await(s.T, harness.WaitTimeout, "status names "+by, func() error {
		r := s.Run("status", "-o", "json")
		return harness.Unless(harness.Contains(r.Stdout, by), "%s", r)
	})
	if s.Barred() {
		s.T.Fatal("the site is compacted")
	}
}

// TestCompactionWaitsForTheLastNode fills a stream in the middle of an upgrade. The site works on, and compacts once the
// old node is down. That node then starts only with the program under test.
func TestCompactionWaitsForTheLastNode(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := harness.NewCluster(t, "east")
	first, last := c.Nodes[0], c.Nodes[2]
	last.Binary = harness.SecondRelease.Program(t)
	l := c.StartWithImage()
	js := first.JetStream()
	harness.Pad(t, js, harness.IdleFact())
	shrink(t, js, events.StreamDirectories, 4096)
	awaitHeldUp(first, "node "+last.Node())
	last.CreateImage("vms/meanwhile/a", "8MiB")
	l.GoOn(c.Owner(harness.ClusterImage, c.Nodes...))

	last.Terminate()
	first.AwaitBarred()
	copies := copyFiles(last)
	last.LaunchUntil(serveBarred, 1) // in a cluster it takes every error for an election, and keeps waiting
	last.Stop(t)
	if last.Out.String() != "" || !maps.Equal(copies, copyFiles(last)) {
		t.Error("the release has become ready, or changed its copies")
	}
	last.Binary = harness.Program
	c.Start(last)
	c.AwaitWhole(harness.ClusterDirectory)
	l.DemandComplete(last)
}

// TestCompactedSiteGrowsAndIsRescued takes snapshots and barrier through a growth into a cluster, and back to one node.
func TestCompactedSiteGrowsAndIsRescued(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := harness.NewCluster(t, "east")
	first := c.Nodes[0]
	clustered := first.Flags
	first.Flags = []string{"--node", first.Node()}
	first.Start()
	first.CreateImage(harness.ClusterImage, "8MiB")
	first.Put(harness.ClusterImage, 0, harness.TextBlock("alone"))
	compact(t, first)
	first.Terminate()

	first.Flags = clustered
	c.Start(c.Nodes...)
	c.KeepThrice(harness.ClusterDirectory)
	c.AwaitWhole(harness.ClusterDirectory)
	for _, n := range c.Nodes {
		n.Kill()
	}
	survivor := c.Nodes[1]
	if plan := survivor.Rescue(); len(plan.Directories) != 1 || len(plan.LostNodes) != 2 {
		t.Fatalf("%+v", plan)
	}
	survivor.Start()
	survivor.AwaitHolds(harness.ClusterImage, "alone")
	survivor.AwaitNoAttention()
	t.Run("0.2.0", func(t *testing.T) {
		survivor.Binary = harness.SecondRelease.Program(t)
		demandBarred(t, survivor.ServeAt(t.TempDir(), "old", "--node", "old", "--services", "policy", "--nats-url", survivor.URL(), "--http", ""), serveBarred)
	})
}

// TestDamagedSnapshotIsRebuilt spoils the snapshots of POOLS and DIRECTORIES, which `mend` rebuilds with their barrier.
func TestDamagedSnapshotIsRebuilt(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := harness.StartSite(t, "east")
	s.CreateImage("vms/prod/a", "8MiB")
	s.Put("vms/prod/a", 0, harness.TextBlock("kept"))
	s.Must("mirror", "enable", "vms")
	compact(t, s)
	s.Terminate()
	if r := s.Run("mend", "--data", s.Data()); !harness.Contains(r.Stderr, "nothing is damaged") {
		t.Fatal(r)
	}
	for block, content := range controlBlocks(s) {
		if at := strings.Index(content, "stream_snapshot_part"); at >= 0 {
			spoilt := []byte(content)
			spoilt[at] ^= 1
			if err := os.WriteFile(block, spoilt, 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
	if code := s.Launch().ExitCode(t); code == 0 || !harness.Contains(s.LastWords(), "tidemark mend") {
		t.Fatalf("exit code %d\n%s", code, s.LastWords())
	}
	s.Must("mend", "--data", s.Data(), "--yes")
	t.Run("0.2.0", func(t *testing.T) {
		s.Binary = harness.SecondRelease.Program(t)
		demandBarred(t, s.Launch(), serveBarred)
	})
	s.Binary = harness.Program
	s.Start()
	s.AwaitHolds("vms/prod/a", "kept")
	s.Must("mirror", "peer", "create-token", "vms") // mirroring is still enabled
	if out := s.Must("df"); !harness.Contains(out, "nats/aside/DIRECTORIES-") {
		t.Errorf("df does not list the replaced stream:\n%s", out)
	}
}
