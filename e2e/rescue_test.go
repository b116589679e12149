package e2e_test

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// rescuePlan is what `cluster rescue` prints.
type rescuePlan struct {
	Done        bool
	Kept        string
	LostNodes   []string `json:"lost_nodes"`
	Directories []struct {
		Name, Role, Source string
		Missing            bool
	}
}

// rescue makes a site of a stopped node.
func (s *site) rescue() rescuePlan {
	s.t.Helper()
	return query[rescuePlan](s, "cluster", "rescue", "--data", s.data(), "--yes")
}

// awaitHolds waits until a site is an image's primary, and checks its first blocks.
func (s *site) awaitHolds(image string, texts ...string) {
	s.t.Helper()
	await(s.t, waitTimeout, s.node()+" owns "+image, func() error {
		conn, err := s.writable(s.t.Context(), image)
		if err == nil {
			hangUp(conn)
		}
		return err
	})
	s.demandHolds(image, texts...)
}

// demandRefused starts a node that was left out of a rescue.
func (s *site) demandRefused() {
	s.t.Helper()
	if code := s.launch().exitCode(s.t); code == 0 || !contains(s.lastWords(), "was rescued from another node") {
		s.t.Fatalf("%s ended with exit code %d\n%s", s.node(), code, s.lastWords())
	}
}

func (s *site) awaitLog(text string) {
	s.t.Helper()
	await(s.t, waitTimeout, s.node()+" logs "+text, func() error {
		log, err := os.ReadFile(s.log)
		return unless(contains(string(log), text), "%v", err)
	})
}

// TestRescue kills all nodes after flushed writes, goes on with one that owned none of them, and grows it again.
func TestRescue(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const single = "vms/single/disk"
	c := newCluster(t, "east")
	c.start(c.nodes...)
	c.nodes[0].createImage(clusterImage, "8MiB")
	c.nodes[0].createImage(single, "8MiB")
	c.keepThrice(clusterDirectory)
	owner, other := c.owner(clusterImage, c.nodes...), c.owner(single, c.nodes...)
	survivor := slices.DeleteFunc(c.but(owner), func(n *site) bool { return n == other })[0]
	lost := c.but(survivor)
	survivor.refused(5, "busy", "cluster", "rescue", "--data", survivor.data(), "--yes")
	lost[slices.IndexFunc(lost, func(n *site) bool { return n != other })].terminate() // the survivor must have each write
	other.awaitHolds(single)
	other.put(single, 0, textBlock("one master"))
	c.owner(clusterImage, other, survivor).put(clusterImage, 0, textBlock("three masters"))
	survivor.kill()
	other.kill()

	if r := survivor.run("cluster", "rescue", "--data", survivor.data()); r.code == 0 || !contains(r.String(), "nothing was changed") {
		t.Fatal(r)
	}
	if r := survivor.run("mend", "--data", survivor.data()); !contains(r.String(), "cluster rescue --data") {
		t.Error(r)
	}
	plan := survivor.rescue()
	if _, err := os.Stat(filepath.Join(plan.Kept, "jetstream")); err != nil || !plan.Done || len(plan.LostNodes) != 2 || len(plan.Directories) != 2 {
		t.Fatalf("%+v, %v", plan, err)
	}
	if again := survivor.rescue(); !again.Done || again.Kept != "" {
		t.Fatalf("the second run: %+v", again)
	}
	survivor.start()
	survivor.awaitHolds(single, "one master")
	survivor.awaitHolds(clusterImage, "three masters")
	survivor.put(clusterImage, 4096, textBlock("alone"))
	survivor.awaitNoAttention()
	lost[0].demandRefused()

	routes := []string{survivor.route(), lost[0].route(), sitetest.FreeAddress(t)}
	survivor.terminate()
	fresh := []*site{c.add("east", routes[1], routes), c.add("east", routes[2], routes)}
	for _, n := range fresh { // they learn of the rescue only while they run
		n.launch()
		n.awaitLog("waiting for other nodes")
	}
	survivor.flags = []string{"--node", survivor.node(), "--cluster-listen", routes[0], "--cluster-join", routes[0] + "," + routes[1] + "," + routes[2]}
	survivor.launch()
	for _, n := range fresh {
		n.awaitLog("starts again to join it")
	}
	survivor.kill() // on a busy machine it may not have waited for them
	c.nodes = append([]*site{survivor}, fresh...)
	c.start(survivor)
	for _, n := range fresh {
		n.awaitReady(t)
		n.awaitKnown()
	}
	lost[1].demandRefused()
	c.keepThrice(clusterDirectory)
	c.awaitWhole(clusterDirectory)
	survivor.kill()
	c.owner(clusterImage, fresh...).demandHolds(clusterImage, "three masters", "alone")
	for _, n := range fresh {
		n.kill()
	}
	lost[0].demandRefused() // from its stored state: the source does not answer
}

// TestRescueOfALaggingNode rescues a node that missed a take-over and its writes. A replica and a gateway saw them.
func TestRescueOfALaggingNode(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	c := newCluster(t, "east")
	c.start(c.nodes...)
	c.nodes[0].createImage(guestImage, "1MiB", "--object-size", "4KiB")
	c.keepThrice(guestDirectory)
	survivor, west := c.owner(guestImage, c.nodes...), startSite(t, "west")
	peers(t, "vms", survivor, west)
	west.must("mirror", "add", guestDirectory)
	r := &remote{gateway: startGateway(t, []string{c.url()})}
	r.conn = r.dial(guestImage)
	defer func() { hangUp(r.conn) }()
	r.awaitWrite(0, "1")
	awaitLevel(t, survivor, west, guestDirectory)
	survivor.kill()
	r.awaitWrite(1, "2")
	disconnect(t, r.conn) // the gateway cannot replay it any more
	r.terminate()
	awaitLevel(t, c.owner(guestImage, c.but(survivor)...), west, guestDirectory)
	seen := west.mirror(guestDirectory).Position
	for _, n := range c.but(survivor) {
		n.kill()
	}

	survivor.rescue()
	survivor.flags = []string{"--node", survivor.node()}
	survivor.start()
	survivor.awaitHolds(guestImage, "1", "")
	if now := survivor.mirror(guestDirectory).Position; now.Tag <= seen.Tag {
		t.Errorf("the site goes on at %v, and the lost nodes had reached %v", now, seen)
	}
	r.start()
	r.conn = r.dial(guestImage)
	demandEIO(t, r.conn)
	west.awaitState(guestDirectory, "split_brain")
	west.demandHolds(guestImage, "1", "2")
}

// TestRescueWithALaggingJournal rescues a node whose NATS server lagged its copy, which read from the other servers.
// The node also follows a directory of another site.
func TestRescueWithALaggingJournal(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const followed = "vms/west"
	c := newCluster(t, "east")
	c.start(c.nodes...)
	survivor, west := c.nodes[0], startSite(t, "west")
	survivor.createImage(clusterImage, "8MiB")
	c.keepThrice(clusterDirectory)
	peers(t, "vms", survivor, west)
	west.createImage(followed+"/disk", "8MiB")
	survivor.must("mirror", "add", followed)
	c.keepThrice(followed)
	survivor.terminate()
	putBack := storeKept(t, survivor)
	c.start(survivor)
	c.owner(clusterImage, c.nodes...).put(clusterImage, 0, textBlock("in the copy"))
	west.put(followed+"/disk", 0, textBlock("1"))
	awaitLevel(t, west, survivor, followed)
	c.awaitSynced(clusterDirectory)
	c.awaitSynced(followed)
	survivor.terminate()
	for _, n := range c.but(survivor) {
		n.kill()
	}
	putBack()

	if plan := survivor.rescue(); plan.Directories[0].Source != "checkpoint" {
		t.Fatalf("%+v", plan)
	}
	survivor.flags = []string{"--node", survivor.node()}
	survivor.start()
	survivor.awaitHolds(clusterImage, "in the copy")
	west.put(followed+"/disk", 4096, textBlock("2"))
	awaitLevel(t, west, survivor, followed)
	survivor.demandHolds(followed+"/disk", "1", "2")
}

func TestRescueRefusesOtherFolders(t *testing.T) {
	t.Parallel()
	s := startSite(t, "east")
	s.terminate()
	s.refused(2, "usage", "cluster", "rescue", "--data", s.data(), "--yes")
	empty := t.TempDir()
	s.refused(3, "not_found", "cluster", "rescue", "--data", empty, "--yes")
	if left, err := os.ReadDir(empty); err != nil || len(left) > 0 {
		t.Errorf("it has left %v, %v", left, err)
	}
}
