package main

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
	"tidemark/services/replayer"
)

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
	sitetest.Eventually(s.t, "the site knows "+name, func() bool { return slices.Contains(s.west.daemons(s.t)[name].Services, serviceReplayer) })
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
	sitetest.Long(t)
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
	sitetest.Long(t)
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
