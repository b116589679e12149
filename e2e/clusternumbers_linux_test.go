package e2e_test

import (
	"context"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// The tests of this file measure, and run only when TIDEMARK_NUMBERS is set.

// TestTakeOverNumbers measures from a fault at the owner to the next acknowledged write, in so many rounds.
func TestTakeOverNumbers(t *testing.T) {
	rounds := numbersRounds(t)
	c, machines := newMachines(t)
	c.start(c.nodes...)
	c.nodes[0].createImage(clusterImage, "8MiB")
	c.keepThrice(clusterDirectory)
	for _, fault := range []struct {
		name  string
		begin func(*machine) (heal func())
	}{
		{"kill", func(m *machine) func() { m.kill(); return func() { m.start() } }},
		{"freeze", func(m *machine) func() { m.pause(); return m.resume }},
		{"cut", func(m *machine) func() {
			m.ip("link", "set", "eth0", "down")
			return func() { m.ip("link", "set", "eth0", "up") }
		}},
		{"stop", func(m *machine) func() {
			m.signal(t, syscall.SIGTERM) // it hands over long before it has ended
			return func() { m.exitCode(t); m.start() }
		}},
	} {
		var pauses []float64
		for range rounds {
			owner := c.owner(clusterImage, c.nodes...)
			c.writeAt(owner, clusterImage)
			began := time.Now()
			heal := fault.begin(machines[slices.Index(c.nodes, owner)])
			c.writeAt(c.owner(clusterImage, c.but(owner)...), clusterImage)
			pauses = append(pauses, time.Since(began).Seconds())
			heal()
			c.awaitWhole(clusterDirectory)
		}
		t.Logf("%s: writable again after %s s", fault.name, ratios(pauses))
	}
}

func (c *cluster) writeAt(node *site, image string) {
	ctx, cancel := context.WithTimeout(c.t.Context(), waitTimeout)
	defer cancel()
	conn := node.dial(image)
	defer hangUp(conn)
	if err := conn.WriteAt(ctx, []byte{1}, 0, true); err != nil {
		c.t.Fatal(err)
	}
}

func crowdDirectory(i int) events.DirectoryName {
	return events.DirectoryName{Pool: "vms", Path: fmt.Sprintf("/d%05d", i)}
}

// startCrowdedCluster starts a cluster with clusterDirectory and so many more, which all get three masters.
func startCrowdedCluster(t *testing.T, directories int) *cluster {
	t.Helper()
	c := newCluster(t, "east")
	c.start(c.nodes...)
	c.nodes[0].createImage(clusterImage, "1MiB")
	c.keepThrice(clusterDirectory)
	atAll(t, c.nodes[0], directories, func(nc *nats.Conn, i int) error {
		if err := api.DirectoryCreate.Do(t.Context(), api.ToSite(nc), crowdDirectory(i)); err != nil {
			return err
		}
		return api.ClusterSet.Do(t.Context(), api.ToSite(nc), api.ClusterSettings{DirectoryName: crowdDirectory(i), Masters: new(3)})
	})
	return c
}

// awaitCrowd waits until the directories of startCrowdedCluster are healthy.
func (c *cluster) awaitCrowd(directories int) {
	c.t.Helper()
	nc := c.nodes[0].jetStream().Conn()
	for i := range directories {
		await(c.t, 20*time.Minute, "three masters", func() error {
			status, err := api.ClusterStatus.Call(c.t.Context(), api.ToSite(nc), crowdDirectory(i))
			return unless(err == nil && status.Healthy(), "%+v, %v", status, err)
		})
	}
}

// TestIdleClusterNumbers measures the CPU time of each node with so many idle directories of three masters.
func TestIdleClusterNumbers(t *testing.T) {
	const settling, period = 15 * time.Second, 15 * time.Second
	directories := numbersRounds(t)
	c := startCrowdedCluster(t, directories)
	c.awaitCrowd(directories)
	t.Logf("idle from now on: processes %d,%d,%d", c.nodes[0].pid(), c.nodes[1].pid(), c.nodes[2].pid())
	<-time.After(settling)
	before := map[*site]time.Duration{}
	for _, node := range c.nodes {
		before[node] = processorTime(t, node.pid())
	}
	<-time.After(period)
	for _, node := range c.nodes {
		used := processorTime(t, node.pid()) - before[node]
		t.Logf("%s idles at %.1f %% of a processor", node.node(), 100*used.Seconds()/period.Seconds())
	}
}

// TestCrowdTakeOverNumbers measures from the death of a node until all of so many directories with three masters
// are ready at the others.
func TestCrowdTakeOverNumbers(t *testing.T) {
	directories, began := numbersRounds(t), time.Now()
	c := startCrowdedCluster(t, directories)
	asked := c.nodes[0]
	nc := asked.jetStream().Conn()
	ready := func(nodes ...*site) (n int) {
		for _, node := range nodes {
			report, _ := api.HostReport.At(node.node(), events.ServiceJournal).Call(t.Context(), api.ToSite(nc), api.ReportRequest{Unusual: true})
			n += report.Held - len(report.Directories)
		}
		return n
	}
	for _, victim := range c.but(asked) {
		c.awaitCrowd(directories)
		t.Logf("%d directories had three masters after %s", directories, seconds(began))
		used := processorTime(t, victim.pid())
		<-time.After(20 * time.Second)
		t.Logf("%s owns %d, and idles at %.0f %% of a processor", victim.node(), ready(victim), 5*(processorTime(t, victim.pid())-used).Seconds())
		began = time.Now()
		victim.kill()
		awaitEvery(t, time.Second, 10*time.Minute, "all are ready", func() error {
			n := ready(c.but(victim)...)
			return unless(n == directories+1, "%d are", n)
		})
		t.Logf("all were ready %s after its death", seconds(began))
		began = time.Now()
		victim.launch()
	}
}

// TestQuorumNumbers compares three masters with one node, in turn, for so many rounds.
func TestQuorumNumbers(t *testing.T) {
	rounds := numbersRounds(t)
	need(t, "fio")
	single, c := startSite(t, "single"), newCluster(t, "east")
	c.start(c.nodes...)
	single.createImage(numbersImage, "1GiB")
	c.nodes[0].createImage(numbersImage, "1GiB")
	image, _ := events.ParseImage(numbersImage)
	c.keepThrice(image.DirectoryName.String())
	for _, l := range []struct {
		name, flags string
		figure      func(fioJob) float64
	}{
		{"4 KiB at random, 32 in flight: writes", "--rw=randwrite --bs=4k --iodepth=32", func(j fioJob) float64 { return j.Write.IOPS }},
		{"1 MiB in order, 4 in flight: writes", "--rw=write --bs=1M --iodepth=4", func(j fioJob) float64 { return j.Write.IOPS }},
		{"4 KiB and a flush: time", "--rw=randwrite --bs=4k --fsync=1", func(j fioJob) float64 { return 1 / j.Write.IOPS }},
	} {
		var all []float64
		for range rounds {
			flags := l.flags + " --size=1G --time_based --runtime=5"
			alone := l.figure(fioWrites(t, single, flags))
			settle(t, single, image.DirectoryName.String())
			all = append(all, l.figure(fioWrites(t, c.owner(numbersImage, c.nodes...), flags))/alone)
			c.awaitSynced(image.DirectoryName.String())
		}
		t.Logf("%s: %s of one node's", l.name, ratios(all))
	}
}
