package e2e_test

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
)

// dueAfter is more messages than make a control stream due for compaction.
const dueAfter = 10_100

// pad makes a stream due for compaction, with copies of a fact.
func pad(t *testing.T, js jetstream.JetStream, fact events.Fact) {
	t.Helper()
	data, err := events.Marshal(fact)
	for i := 0; i < dueAfter && err == nil; i++ {
		if err = js.Conn().Publish(fact.Subject(), data); err == nil && i%100 == 99 {
			_, err = js.Publish(t.Context(), fact.Subject(), data) // waits for the stream
		}
	}
	if err != nil {
		t.Fatal(err)
	}
}

// idleFact returns a fact of DIRECTORIES that has no effect.
func idleFact() events.Fact { return &events.DirectoryConfigured{Directory: "none", Pool: "none"} }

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

// barred reports whether a site has ended its first compaction, which purges the first message of POOLS.
func (s *site) barred() bool {
	first, _, _ := strings.Cut(s.run("events", "--stream", events.StreamPools).stdout, "\n")
	return first != "" && decodeLine(s.t, first).Sequence > 1
}

func (s *site) awaitBarred() {
	s.t.Helper()
	await(s.t, waitTimeout, s.name+" is compacted", func() error { return unless(s.barred(), "%s", s.lastWords()) })
}

// compact has a running site without keys compact its streams.
func (s *site) compact(t *testing.T) {
	t.Helper()
	pad(t, s.jetStream(), idleFact())
	s.awaitBarred()
}

// demandBarred waits until a process of an earlier release has failed, and says why.
func demandBarred(t *testing.T, p *process, why string) {
	t.Helper()
	if code := p.exitCode(t); code == 0 || p.out.String() != "" || !contains(p.lastWords(), why) {
		t.Errorf("%s printed %q, and ended with exit code %d\n%s", p.name, p.out.String(), code, p.lastWords())
	}
}

const (
	serveBarred = "upgrade_tidemark_to_run_this_site"
	gateBarred  = "upgrade_tidemark_to_read_this_stream"
)

// TestSiteThatAReleaseHasFilled upgrades a site that cannot assign its directories any more. It recovers, and works
// with the commands, the gateway and a peer of that release, whose `serve` refuses it from then on.
func TestSiteThatAReleaseHasFilled(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	eachEarlyRelease(t, func(t *testing.T, old string) {
		east, west := newSite(t, "east"), newSite(t, "west")
		east.binary, west.binary = old, old
		east.start()
		west.start()
		peers(t, "vms", east, west)
		east.createImage("vms/old/disk", "8MiB")
		east.put("vms/old/disk", 0, textBlock("before"))
		js := east.jetStream()
		pad(t, js, idleFact())
		pad(t, js, &events.ReleaseAcknowledged{Assignment: events.Assignment{Operation: "none", Directory: "none", Node: "none"}})
		shrink(t, js, events.StreamDirectories, 0)
		shrink(t, js, events.StreamNotifications, 0)
		if r := east.run("dir", "create", "vms/more"); r.code == 0 {
			t.Fatalf("the streams are not full: %s", r)
		}
		east.terminate()

		east.binary = tidemark
		east.start()
		east.awaitBarred()
		east.awaitHolds("vms/old/disk", "before")
		east.binary = old // from here on only for commands
		for _, command := range []string{"status", "dir list", "pool list", "mirror peer list vms", "events"} {
			east.must(strings.Fields(command)...)
		}
		liveTogether(t, east, west)
		g := newGateway(t, []string{east.url()})
		g.binary = secondRelease.program(t)
		g.start()
		g.exports().demandHolds("vms/old/disk", "before")
		g.terminate()

		for _, service := range services {
			flags := []string{"--node", "other", "--services", service, "--nats-url", east.url(), "--http", sitetest.FreeAddress(t)}
			if service == events.ServiceJournal || service == events.ServiceReplayer {
				flags = append(flags, "--nbd", sitetest.FreeAddress(t))
			}
			demandBarred(t, east.serveAt(t.TempDir(), service, flags...), serveBarred)
		}
		east.terminate()
		copies, streams := east.copyFiles(), east.controlBlocks()
		demandBarred(t, east.launch(), serveBarred)
		if !maps.Equal(copies, east.copyFiles()) || !maps.Equal(streams, east.controlBlocks()) {
			t.Error("the release has changed the site")
		}
		east.binary = tidemark
		east.start()
		east.awaitHolds("vms/old/disk", "before")
		if r := east.run("access", "compare"); r.code != 0 || contains(east.lastWords(), "was a backup restored") {
			t.Errorf("the site counts as restored: %s", r)
		}
	})
}

// controlBlocks returns the content of the files with the messages of the control streams, by path.
func (s *site) controlBlocks() map[string]string {
	s.t.Helper()
	all := map[string]string{}
	for _, stream := range events.CompactedStreams() {
		blocks, _ := filepath.Glob(filepath.Join(s.data(), "nats/jetstream/*/streams", stream, "msgs/*.blk"))
		for _, block := range blocks {
			content, err := os.ReadFile(block)
			if err != nil {
				s.t.Fatal(err)
			}
			all[block] = string(content)
		}
	}
	return all
}

// TestReleasedProcessesAtAnOutsideServer runs a gate and a policy service of a release beside the site's own. Compaction
// waits for each, and neither starts again afterwards.
func TestReleasedProcessesAtAnOutsideServer(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	eachEarlyRelease(t, func(t *testing.T, old string) {
		i := install(t, "east")
		i.startAll()
		i.createImage("vms/prod/a", "8MiB")
		users := filepath.Join(i.dir, "users.conf")
		launch := func(part string) *process {
			command, environment := i.unit("tidemark-" + part + ".service")
			command[0] = old
			if at := slices.Index(command, "--follow"); at >= 0 {
				command = append(command[:at+1], users) // without --reload
			} else {
				command = append(command, "--node", "old", "--data", t.TempDir())
			}
			return startProcess(t, "old "+part, filepath.Join(i.dir, "old-"+part+".log"), slices.Concat([]string{"env"}, environment, command)...)
		}
		gate, policy := launch("gate"), launch("policy")
		policy.awaitReady(t)
		await(t, waitTimeout, "the old gate writes its file", func() error { _, err := os.Stat(users); return err })
		nc, err := nats.Connect(i.url(), i.key("policy").Options()...)
		if err != nil {
			t.Fatal(err)
		}
		defer nc.Close()
		js, _ := jetstream.New(nc) // it fails only for its options
		pad(t, js, idleFact())
		shrink(t, js, events.StreamDirectories, 4096)
		i.awaitHeldUp("node old, the gate at 127.0.0.1")
		policy.stop(t)
		i.awaitHeldUp(": the gate at 127.0.0.1")
		gate.stop(t)
		i.process = i.parts["policy"]
		i.awaitBarred()

		if err := os.WriteFile(users, []byte("as it was"), 0o600); err != nil {
			t.Fatal(err)
		}
		demandBarred(t, launch("gate"), gateBarred)
		if text, err := os.ReadFile(users); string(text) != "as it was" {
			t.Errorf("the old gate has written %q: %v", text, err)
		}
		demandBarred(t, launch("policy"), serveBarred)
		i.createImage("vms/next/a", "8MiB")
		i.stopAll()
	})
}

// awaitHeldUp waits until `status` says which processes keep the site from compacting.
func (s *site) awaitHeldUp(by string) {
	s.t.Helper()
	await(s.t, waitTimeout, "status names "+by, func() error {
		r := s.run("status", "-o", "json")
		return unless(contains(r.stdout, by), "%s", r)
	})
	if s.barred() {
		s.t.Fatal("the site is compacted")
	}
}

// TestCompactionWaitsForTheLastNode fills a stream in the middle of an upgrade. The site works on, and compacts once the
// old node is down. That node then starts only with the program under test.
func TestCompactionWaitsForTheLastNode(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	c := newCluster(t, "east")
	first, last := c.nodes[0], c.nodes[2]
	last.binary = secondRelease.program(t)
	l := c.startWithImage()
	js := first.jetStream()
	pad(t, js, idleFact())
	shrink(t, js, events.StreamDirectories, 4096)
	first.awaitHeldUp("node " + last.node())
	last.createImage("vms/meanwhile/a", "8MiB")
	l.goOn(c.owner(clusterImage, c.nodes...))

	last.terminate()
	first.awaitBarred()
	copies := last.copyFiles()
	last.launchUntil(serveBarred, 1) // in a cluster it takes every error for an election, and keeps waiting
	last.stop(t)
	if last.out.String() != "" || !maps.Equal(copies, last.copyFiles()) {
		t.Error("the release has become ready, or changed its copies")
	}
	last.binary = tidemark
	c.start(last)
	c.awaitWhole(clusterDirectory)
	l.demandComplete(last)
}

// TestCompactedSiteGrowsAndIsRescued takes snapshots and barrier through a growth into a cluster, and back to one node.
func TestCompactedSiteGrowsAndIsRescued(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	c := newCluster(t, "east")
	first := c.nodes[0]
	clustered := first.flags
	first.flags = []string{"--node", first.node()}
	first.start()
	first.createImage(clusterImage, "8MiB")
	first.put(clusterImage, 0, textBlock("alone"))
	first.compact(t)
	first.terminate()

	first.flags = clustered
	c.start(c.nodes...)
	c.keepThrice(clusterDirectory)
	c.awaitWhole(clusterDirectory)
	for _, n := range c.nodes {
		n.kill()
	}
	survivor := c.nodes[1]
	if plan := survivor.rescue(); len(plan.Directories) != 1 || len(plan.LostNodes) != 2 {
		t.Fatalf("%+v", plan)
	}
	survivor.start()
	survivor.awaitHolds(clusterImage, "alone")
	survivor.awaitNoAttention()
	survivor.binary = secondRelease.program(t)
	demandBarred(t, survivor.serveAt(t.TempDir(), "old", "--node", "old", "--services", "policy", "--nats-url", survivor.url(), "--http", ""), serveBarred)
}

// TestDamagedSnapshotIsRebuilt spoils the snapshots of POOLS and DIRECTORIES, which `mend` rebuilds with their barrier.
func TestDamagedSnapshotIsRebuilt(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	s := startSite(t, "east")
	s.createImage("vms/prod/a", "8MiB")
	s.put("vms/prod/a", 0, textBlock("kept"))
	s.must("mirror", "enable", "vms")
	s.compact(t)
	s.terminate()
	if r := s.run("mend", "--data", s.data()); !contains(r.stderr, "nothing is damaged") {
		t.Fatal(r)
	}
	for block, content := range s.controlBlocks() {
		if at := strings.Index(content, "stream_snapshot_part"); at >= 0 {
			spoilt := []byte(content)
			spoilt[at] ^= 1
			if err := os.WriteFile(block, spoilt, 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
	if code := s.launch().exitCode(t); code == 0 || !contains(s.lastWords(), "tidemark mend") {
		t.Fatalf("exit code %d\n%s", code, s.lastWords())
	}
	s.must("mend", "--data", s.data(), "--yes")
	s.binary = secondRelease.program(t)
	demandBarred(t, s.launch(), serveBarred)
	s.binary = tidemark
	s.start()
	s.awaitHolds("vms/prod/a", "kept")
	s.must("mirror", "peer", "create-token", "vms") // mirroring is still enabled
	if out := s.must("df"); !contains(out, "nats/aside/DIRECTORIES-") {
		t.Errorf("df does not list the replaced stream:\n%s", out)
	}
}
