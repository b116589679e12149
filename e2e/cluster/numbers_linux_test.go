//go:build medium || long

package cluster_test

import (
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/proto/api"
)

// The tests of this file measure, and run only when TIDEMARK_NUMBERS is set.

// TestTakeOverNumbers measures from a fault at the owner to the next acknowledged write, in so many rounds.
func TestTakeOverNumbers(t *testing.T) {
	rounds := harness.NumbersRounds(t)
	c, machines := harness.NewMachines(t)
	c.Start(c.Nodes...)
	c.Nodes[0].CreateImage(harness.ClusterImage, "8MiB")
	c.KeepThrice(harness.ClusterDirectory)
	for _, fault := range []struct {
		name  string
		begin func(*harness.Machine) (heal func())
	}{
		{"kill", func(m *harness.Machine) func() { m.Kill(); return func() { m.Start() } }},
		{"freeze", func(m *harness.Machine) func() { m.Pause(); return m.Resume }},
		{"cut", func(m *harness.Machine) func() {
			m.IP("link", "set", "eth0", "down")
			return func() { m.IP("link", "set", "eth0", "up") }
		}},
		{"stop", func(m *harness.Machine) func() {
			m.Signal(t, syscall.SIGTERM) // it hands over long before it has ended
			return func() { m.ExitCode(t); m.Start() }
		}},
	} {
		var pauses []float64
		for range rounds {
			owner := c.Owner(harness.ClusterImage, c.Nodes...)
			c.WriteAt(owner, harness.ClusterImage)
			began := time.Now()
			heal := fault.begin(machines[slices.Index(c.Nodes, owner)])
			c.WriteAt(c.Owner(harness.ClusterImage, c.But(owner)...), harness.ClusterImage)
			pauses = append(pauses, time.Since(began).Seconds())
			heal()
			c.AwaitWhole(harness.ClusterDirectory)
		}
		t.Logf("%s: writable again after %s s", fault.name, harness.Ratios(pauses))
	}
}

func crowdDirectory(i int) events.DirectoryName {
	return events.DirectoryName{Pool: "vms", Path: fmt.Sprintf("/d%05d", i)}
}

// startCrowdedCluster starts a cluster with ClusterDirectory and so many more, which all get three masters.
func startCrowdedCluster(t *testing.T, directories int) *harness.Cluster {
	t.Helper()
	c := harness.NewCluster(t, "east")
	c.Start(c.Nodes...)
	c.Nodes[0].CreateImage(harness.ClusterImage, "1MiB")
	c.KeepThrice(harness.ClusterDirectory)
	harness.AtAll(t, c.Nodes[0], directories, func(nc *nats.Conn, i int) error {
		if err := api.DirectoryCreate.Do(t.Context(), api.ToSite(nc), crowdDirectory(i)); err != nil {
			return err
		}
		return api.ClusterSet.Do(t.Context(), api.ToSite(nc), api.ClusterSettings{DirectoryName: crowdDirectory(i), Masters: new(3)})
	})
	return c
}

// awaitCrowd waits until the directories of startCrowdedCluster are healthy.
func awaitCrowd(c *harness.Cluster, directories int) {
	c.T.Helper()
	nc := c.Nodes[0].JetStream().Conn()
	for i := range directories {
		harness.Await(c.T, 20*time.Minute, "three masters", func() error {
			status, err := api.ClusterStatus.Call(c.T.Context(), api.ToSite(nc), crowdDirectory(i))
			return harness.Unless(err == nil && status.Healthy(), "%+v, %v", status, err)
		})
	}
}

// TestIdleClusterNumbers measures the CPU time of each node with so many idle directories of three masters.
func TestIdleClusterNumbers(t *testing.T) {
	const settling, period = 15 * time.Second, 15 * time.Second
	directories := harness.NumbersRounds(t)
	c := startCrowdedCluster(t, directories)
	awaitCrowd(c, directories)
	t.Logf("idle from now on: processes %d,%d,%d", c.Nodes[0].PID(), c.Nodes[1].PID(), c.Nodes[2].PID())
	<-time.After(settling)
	before := map[*harness.Site]time.Duration{}
	for _, node := range c.Nodes {
		before[node] = harness.ProcessorTime(t, node.PID())
	}
	<-time.After(period)
	for _, node := range c.Nodes {
		used := harness.ProcessorTime(t, node.PID()) - before[node]
		t.Logf("%s idles at %.1f %% of a processor", node.Node(), 100*used.Seconds()/period.Seconds())
	}
}

// TestCrowdTakeOverNumbers measures from the death of a node until all of so many directories with three masters
// are ready at the others.
func TestCrowdTakeOverNumbers(t *testing.T) {
	directories, began := harness.NumbersRounds(t), time.Now()
	c := startCrowdedCluster(t, directories)
	asked := c.Nodes[0]
	nc := asked.JetStream().Conn()
	ready := func(nodes ...*harness.Site) (n int) {
		for _, node := range nodes {
			report, _ := api.HostReport.At(node.Node(), events.ServiceJournal).Call(t.Context(), api.ToSite(nc), api.ReportRequest{Unusual: true})
			n += report.Held - len(report.Directories)
		}
		return n
	}
	for _, victim := range c.But(asked) {
		awaitCrowd(c, directories)
		t.Logf("%d directories had three masters after %s", directories, harness.Seconds(began))
		used := harness.ProcessorTime(t, victim.PID())
		<-time.After(20 * time.Second)
		t.Logf("%s owns %d, and idles at %.0f %% of a processor", victim.Node(), ready(victim), 5*(harness.ProcessorTime(t, victim.PID())-used).Seconds())
		began = time.Now()
		victim.Kill()
		harness.AwaitEvery(t, time.Second, 10*time.Minute, "all are ready", func() error {
			n := ready(c.But(victim)...)
			return harness.Unless(n == directories+1, "%d are", n)
		})
		t.Logf("all were ready %s after its death", harness.Seconds(began))
		began = time.Now()
		victim.Launch()
	}
}

// TestQuorumNumbers compares three masters with one node, in turn, for so many rounds.
func TestQuorumNumbers(t *testing.T) {
	rounds := harness.NumbersRounds(t)
	harness.Need(t, "fio")
	single, c := harness.StartSite(t, "single"), harness.NewCluster(t, "east")
	c.Start(c.Nodes...)
	single.CreateImage(harness.NumbersImage, "1GiB")
	c.Nodes[0].CreateImage(harness.NumbersImage, "1GiB")
	image, _ := events.ParseImage(harness.NumbersImage)
	c.KeepThrice(image.DirectoryName.String())
	for _, l := range []struct {
		name, flags string
		figure      func(harness.FioJob) float64
	}{
		{"4 KiB at random, 32 in flight: writes", "--rw=randwrite --bs=4k --iodepth=32", func(j harness.FioJob) float64 { return j.Write.IOPS }},
		{"1 MiB in order, 4 in flight: writes", "--rw=write --bs=1M --iodepth=4", func(j harness.FioJob) float64 { return j.Write.IOPS }},
		{"4 KiB and a flush: time", "--rw=randwrite --bs=4k --fsync=1", func(j harness.FioJob) float64 { return 1 / j.Write.IOPS }},
	} {
		var all []float64
		for range rounds {
			flags := l.flags + " --size=1G --time_based --runtime=5"
			alone := l.figure(harness.FioWrites(t, single, flags))
			harness.Settle(t, single, image.DirectoryName.String())
			all = append(all, l.figure(harness.FioWrites(t, c.Owner(harness.NumbersImage, c.Nodes...), flags))/alone)
			c.AwaitSynced(image.DirectoryName.String())
		}
		t.Logf("%s: %s of one node's", l.name, harness.Ratios(all))
	}
}
