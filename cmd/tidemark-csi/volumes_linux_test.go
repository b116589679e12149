//go:build medium || long

package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"

	"tidemark/cmd/tidemark-csi/internal/kube"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/volume"
)

// installWithNode returns a cluster with a site of one node, and a node for pods. The test runs beside the others.
func installWithNode(t *testing.T) (*cluster, *node) {
	t.Helper()
	needMounts(t)
	t.Parallel()
	c := install(t, "east", 1)
	return c, c.addNode("a")
}

// TestSanity runs the conformance suite of the Kubernetes CSI project, and in the long run again for raw volumes.
func TestSanity(t *testing.T) {
	c, n := installWithNode(t)
	kinds := []string{"mount"}
	if tier.LongRun() {
		kinds = append(kinds, "block")
	}
	for _, kind := range kinds {
		suite := exec.CommandContext(t.Context(), os.Args[0], kind, n.driver.spec.flag("--socket"), c.controller.spec.flag("--socket"), n.kubelet)
		suite.Env = []string{roleVariable + "=sanity", "GINKGO_NO_COLOR=1"}
		out, err := suite.CombinedOutput()
		summary := regexp.MustCompile(`SUCCESS! -- 68 Passed.*`).Find(out) // it skips the calls that are not offered
		if err != nil || summary == nil {
			t.Fatalf("%s: %v\n%s", kind, err, out)
		}
		t.Logf("%s: %s", kind, summary)
	}
	c.requireEmpty()
}

// TestThreeNodesServeTheClass installs the manifests as they are, and loses a node of the site under a pod.
func TestThreeNodesServeTheClass(t *testing.T) {
	needMounts(t)
	t.Parallel()
	c := install(t, "east", 3)
	keys := c.mustOperator("access list")
	c.setup().await()
	if again := c.mustOperator("access list"); again != keys {
		t.Errorf("a second apply has changed the keys from\n%s\nto\n%s", keys, again)
	}
	class := c.manifests.find(t, "StorageClass", "tidemark").Parameters
	v := c.create(claim{name: "pvc-1", size: 32 * mib, use: fileSystem(class["csi.storage.k8s.io/fstype"]), parameters: class})
	c.mustOperator("cluster set " + filepath.Dir(v.id) + " --wait")
	if out := c.mustOperator("cluster status " + filepath.Dir(v.id)); !strings.Contains(out, "3, with a quorum of 2") {
		t.Errorf("the volume has not three masters:\n%s", out)
	}
	single := c.create(claim{name: "pvc-2", size: mib, use: rawBlock(readWriteOnce), parameters: map[string]string{"masters": "1"}})
	if out := c.mustOperator("cluster status " + filepath.Dir(single.id)); !strings.Contains(out, "1, with a quorum of 1") {
		t.Errorf("the volume has not one master:\n%s", out)
	}
	n := c.addNode("a")
	file := n.startPod(v) + "/file"
	must(t, write(file, "before"))
	c.site[0].kill()
	must(t, write(file, "after"))
	n.stopPod(v)
	requireContent(t, n.startPod(v)+"/file", "after")
}

func TestSnapshotOutlivesItsVolume(t *testing.T) {
	c, n := installWithNode(t)
	v := c.create(claim{name: "db", size: 32 * mib, use: fileSystem("ext4")})
	file := n.startPod(v) + "/file"
	must(t, write(file, "kept"))
	snapshot := c.snapshot(v, "nightly")
	must(t, write(file, "later"))
	requireRefusal(t, c.delete(v), codes.FailedPrecondition, "in use at node a")
	n.stopPod(v)
	must(t, c.delete(v))
	requireRefusal(t, n.stage(v), codes.NotFound, v.id)

	_, err := c.CreateVolume(t.Context(), claim{name: "small", size: 16 * mib, use: v.use, from: snapshot}.request())
	requireRefusal(t, err, codes.OutOfRange, "bytes")
	larger := c.create(claim{name: "restored", size: 256 * mib, use: v.use, from: snapshot})
	_, err = c.DeleteSnapshot(t.Context(), &csi.DeleteSnapshotRequest{SnapshotId: snapshot.GetSnapshot().GetSnapshotId()})
	must(t, err)
	c.create(larger) // the provisioner has missed the answer
	requireContent(t, n.startPod(larger)+"/file", "kept")
	if size := n.size(larger); size < 200*mib {
		t.Errorf("the file system has %d bytes", size)
	}
	n.stopPod(larger)
	must(t, c.delete(larger))
	c.requireEmpty()
}

func TestXFSCloneBesideItsSource(t *testing.T) {
	c, n := installWithNode(t)
	source := c.create(claim{name: "source", size: 320 * mib, use: fileSystem("xfs")})
	original := n.startPod(source) + "/file"
	must(t, write(original, "original"))
	clone := c.create(claim{name: "clone", size: source.size, use: source.use, from: source.asSource()})
	copied := n.startPod(clone) + "/file"
	requireContent(t, copied, "original")
	must(t, write(copied, "changed"))

	c.expand(n, clone, "pod", 1024*mib)
	if a, b := n.size(source), n.size(clone); a > 320*mib || b < 900*mib {
		t.Errorf("the source has %d bytes, and its expanded clone %d", a, b)
	}
	n.stopPod(source)
	requireContent(t, n.startPod(source)+"/file", "original")
	requireContent(t, copied, "changed")
}

func TestMountOptionsAndReadOnly(t *testing.T) {
	c, n := installWithNode(t)
	v := c.create(claim{name: "db", size: 32 * mib, use: fileSystem("", "noatime", "noexec")})
	requireRefusal(t, n.publish(v, "early", false), codes.FailedPrecondition, "not staged")
	wrong := v
	wrong.use = fileSystem("", "no-such-option")
	requireRefusal(t, n.stage(wrong), codes.Internal, "mount")

	pod := n.startPod(v)
	must(t, write(pod+"/file", "shared"))
	must(t, n.publish(v, "reader", true))
	must(t, n.publish(v, "reader", true))
	requireRefusal(t, n.publish(v, "reader", false), codes.AlreadyExists, "read-only")
	requireContent(t, n.path(v, "reader")+"/file", "shared")
	if err := write(n.path(v, "reader")+"/file", "other"); !errors.Is(err, syscall.EROFS) {
		t.Errorf("a reader writes: %v", err)
	}
	for _, path := range []string{pod, n.path(v, "reader")} {
		var s unix.Statfs_t
		if err := unix.Statfs(path, &s); err != nil || s.Flags&unix.ST_NOATIME == 0 || s.Flags&unix.ST_NOEXEC == 0 {
			t.Errorf("%s has the flags %#x (%v)", path, s.Flags, err)
		}
	}
	requireRefusal(t, n.unstage(v), codes.FailedPrecondition, "still published")

	// This is what the kubelet does for fsGroup.
	const group, mode = 4321, os.ModeDir | os.ModeSetgid | 0o775
	must(t, errors.Join(os.Chown(pod, -1, group), os.Chmod(pod, mode), n.unpublish(v, "reader")))
	n.stopPod(v)
	info, err := os.Stat(n.startPod(v))
	must(t, err)
	if info.Mode() != mode || info.Sys().(*syscall.Stat_t).Gid != group {
		t.Errorf("the next mount has the mode %s, or another group", info.Mode())
	}
}

// TestUnstageBesideACopiedMount has a container that saw the node's mounts when it started, as monitoring agents do.
func TestUnstageBesideACopiedMount(t *testing.T) {
	tier.Long(t)
	c, n := installWithNode(t)
	v := c.create(claim{name: "db", size: 32 * mib, use: fileSystem("ext4")})
	n.startPod(v)
	agent := exec.Command("tail", "-f", "/dev/null")
	agent.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	must(t, agent.Start())
	defer agent.Wait()
	defer agent.Process.Kill()
	n.stopPod(v)
	must(t, c.delete(v))
}

// TestFailedStagingIsUnstaged: the kubelet unstages after a failure only if its code says that work may be left.
func TestFailedStagingIsUnstaged(t *testing.T) {
	c, n := installWithNode(t)
	must(t, os.WriteFile(filepath.Join(n.tools, "mount"), []byte("#!/bin/sh\n/bin/mount \"$@\"\nexit 1\n"), 0o700))
	n.driver.restart()
	v := c.create(claim{name: "db", size: 32 * mib, use: fileSystem("ext4")})
	requireRefusal(t, n.stage(v), codes.Unavailable, "mount")
	must(t, n.unstage(v))
	must(t, c.delete(v))
}

func TestRawBlock(t *testing.T) {
	c, n := installWithNode(t)
	v := c.create(claim{name: "raw", size: 4 * mib, use: rawBlock(readWriteOnce)})
	disk := n.startPod(v)
	must(t, write(disk, "raw"))
	c.expand(n, v, "pod", 8*mib)
	if size := n.size(v); size != 8*mib {
		t.Errorf("the device has %d bytes", size)
	}
	requireRefusal(t, n.unstage(v), codes.FailedPrecondition, "still published")
	requireRefusal(t, n.publish(v, "reader", true), codes.FailedPrecondition, "all read-only")

	must(t, n.unpublish(v, "pod"))
	must(t, n.publish(v, "pod", true))
	must(t, n.stage(v))
	if err := write(disk, "other"); err == nil {
		t.Error("a reader writes")
	}
	n.stopPod(v)

	// Its content is no file system, and is not for the driver to overwrite.
	asFiles, asShared := v, v
	asFiles.use, asShared.use = fileSystem("ext4"), rawBlock(readWriteMany)
	requireRefusal(t, n.stage(asFiles), codes.InvalidArgument, "not formatted")
	requireRefusal(t, n.stage(asShared), codes.FailedPrecondition, "several writers")
	requireContent(t, n.startPod(v), "raw")
}

func TestOnlyRawVolumesAreShared(t *testing.T) {
	c, a := installWithNode(t)
	files := claim{name: "files", size: 32 * mib, use: fileSystem("ext4")}
	files.use.AccessMode.Mode = readWriteMany
	_, err := c.CreateVolume(t.Context(), files.request())
	requireRefusal(t, err, codes.InvalidArgument, "one node")

	v := c.create(claim{name: "shared", size: 4 * mib, use: rawBlock(readWriteMany)})
	b := c.addNode("b")
	first, second := a.startPod(v), b.startPod(v)
	must(t, write(first, "first"))
	requireContent(t, second, "first")
	must(t, write(second, "second"))
	requireContent(t, first, "second")

	readers := c.create(claim{name: "readers", size: v.size, use: rawBlock(csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY), from: v.asSource()})
	requireContent(t, a.startPod(readers), "second")
	requireContent(t, b.startPod(readers), "second")
	a.stopPod(v)
	v.use = fileSystem("ext4")
	requireRefusal(t, a.stage(v), codes.FailedPrecondition, "volumeMode Block")
}

func TestParametersOfAClass(t *testing.T) {
	t.Parallel()
	c := install(t, "east", 1)
	class := map[string]string{"group": "shop", "history": "36h", "schedule": "1h", "keep-last": "3", "csi.storage.k8s.io/pvc/name": "data"}
	data := c.create(claim{name: "data", size: mib, use: rawBlock(readWriteOnce), parameters: class})
	log := c.create(claim{name: "log", size: mib, use: rawBlock(readWriteOnce), parameters: class})
	const group = "kubernetes/groups/shop"
	if data.id != group+"/data" || log.id != group+"/log" {
		t.Errorf("the volumes are %s and %s", data.id, log.id)
	}
	if out := c.mustOperator("history " + group); !strings.Contains(out, "36h") {
		t.Errorf("the history is:\n%s", out)
	}
	c.mustOperator("schedule run " + group + " volume")
	listed, err := c.ListSnapshots(t.Context(), &csi.ListSnapshotsRequest{SourceVolumeId: log.id})
	if err != nil || len(listed.GetEntries()) != 1 {
		t.Errorf("the schedule has made %v (%v)", listed, err)
	}
	if free, err := c.GetCapacity(t.Context(), &csi.GetCapacityRequest{}); err != nil || free.GetAvailableCapacity() == 0 {
		t.Errorf("the capacity is %v (%v)", free, err)
	}
	must(t, errors.Join(c.delete(data), c.delete(log)))
	for key, words := range map[string]string{"replicas": "no option", "history": "history", "from": "a claim does"} {
		_, err := c.CreateVolume(t.Context(), claim{name: "wrong", use: data.use, parameters: map[string]string{key: "many"}}.request())
		requireRefusal(t, err, codes.InvalidArgument, words)
	}
	_, refusal := c.CreateVolume(t.Context(), claim{name: "wrong", use: data.use, parameters: map[string]string{"schedule": "1h", "freeze": "true"}}.request())
	requireRefusal(t, refusal, codes.InvalidArgument, "no freezer")
	c.requireEmpty()
}

func TestKilledDriver(t *testing.T) {
	c, n := installWithNode(t)
	v := claim{name: "db", size: 32 * mib, use: fileSystem("ext4")}
	ended := make(chan error)
	go func() {
		_, err := c.CreateVolume(t.Context(), v.request())
		ended <- err
	}()
	sitetest.Eventually(t, "the creation begins", func() bool { return strings.Contains(c.mustOperator("dir list"), "volumes/db") })
	c.controller.restart()
	<-ended // with either result
	v = c.create(v)

	// This format is killed before its last step, which writes the superblock.
	stuck := filepath.Join(n.tools, "mkfs.ext4")
	must(t, os.WriteFile(stuck, []byte(`#!/bin/sh -e
/sbin/mkfs.ext4 "$@"
for device; do :; done
dd if=/dev/zero of="$device" bs=4k count=1 conv=fsync
: >"$0.stuck"
exec tail -f /dev/null
`), 0o700))
	n.driver.restart()
	go func() { ended <- n.stage(v) }()
	sitetest.Eventually(t, "the format is halfway", func() bool { return os.Remove(stuck+".stuck") == nil })
	requireRefusal(t, n.stage(v), codes.Aborted, "another call")
	requireRefusal(t, n.unstage(v), codes.Aborted, "another call")
	must(t, os.Remove(stuck))
	n.driver.restart()
	requireRefusal(t, <-ended, codes.Unavailable, "")

	file := n.startPod(v) + "/file"
	n.driver.kill()
	c.controller.kill()
	must(t, write(file, "without a driver"))
	n.gateway.restart()
	must(t, write(file+"2", "after the gateway's restart"))
	n.driver.restart()
	n.startPod(v)
	n.stopPod(v)
	requireContent(t, n.startPod(v)+"/file", "without a driver")
	requireContent(t, file+"2", "after the gateway's restart")

	// The end of the gateway's pod takes the helper with it. The volume works again once its pods have been restarted.
	devices, err := n.devices.List(t.Context())
	must(t, err)
	must(t, syscall.Kill(devices[0].PID, syscall.SIGKILL))
	sitetest.Eventually(t, "the device is dead", func() bool {
		devices, err := n.devices.List(t.Context())
		return err == nil && volume.Broken(devices[0])
	})
	requireRefusal(t, n.publish(v, "second", false), codes.FailedPrecondition, "has failed")
	n.stopPod(v)
	requireContent(t, n.startPod(v)+"/file", "without a driver")
}

// TestKilledHelperFailsItsRequests: on the kernel's NBD client they wait until the driver ends them, and until then the
// kubelet cannot kill the pod.
func TestKilledHelperFailsItsRequests(t *testing.T) {
	tier.Long(t)
	c, n := installWithNode(t)
	v := c.create(claim{name: "db", size: 32 * mib, use: fileSystem("ext4")})
	file := n.startPod(v) + "/file"
	must(t, write(file, "kept"))
	devices, err := n.devices.List(t.Context())
	must(t, err)
	n.gateway.kill()
	written := make(chan error, 1)
	go func() { written <- write(file+"2", "never") }()
	sitetest.Eventually(t, "the helper has a request", func() bool {
		counts, err := os.ReadFile("/sys/block/" + filepath.Base(devices[0].Path) + "/inflight")
		return err == nil && strings.ContainsAny(string(counts), "123456789")
	})
	n.killHelpers()
	n.gateway.restart()
	n.driver.restart() // it looks for dead devices at its start, and then only at an interval
	sitetest.Eventually(t, "the write ends", func() bool { return len(written) > 0 })
	if <-written == nil {
		t.Error("the write has succeeded")
	}
	n.stopPod(v)
	requireContent(t, n.startPod(v)+"/file", "kept")
}

// TestWorkloadSurvivesKills kills the driver, the gateway and the owner in turn, while a pod writes and checks its files.
func TestWorkloadSurvivesKills(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for kind, size := range map[string]int64{"ext4": 32 * mib, "xfs": 320 * mib} {
		t.Run(kind, func(t *testing.T) {
			c, a := installWithNode(t)
			v := c.create(claim{name: "db", size: size, use: fileSystem(kind)})
			load := a.startLoad(a.startPod(v))
			awaitProgress(t, load, "the start")
			for _, victim := range []struct {
				name string
				*process
				pauses bool // the volume waits for it
			}{
				{"the node's driver", a.driver, false},
				{"the controller", c.controller, false},
				{"the gateway", a.gateway, true},
				{"the owner", c.site[0], true},
			} {
				victim.kill()
				if !victim.pauses {
					awaitProgress(t, load, "the kill of "+victim.name)
				}
				victim.restart()
				awaitProgress(t, load, "the restart of "+victim.name)
			}
			must(t, load.Stop())
			a.stopPod(v)

			// The gateway of another node can have the files only from the site.
			for _, n := range []*node{a, c.addNode("b")} {
				must(t, load.Verify(n.startPod(v)))
				n.stopPod(v)
			}
			must(t, c.delete(v))
			c.requireEmpty()
		})
	}
}

// TestVolumeMovesFromANodeThatIsGone has a node whose gateway and pods run on, whatever Kubernetes says of it.
func TestVolumeMovesFromANodeThatIsGone(t *testing.T) {
	c, a := installWithNode(t)
	b := c.addNode("b")
	group := map[string]string{"group": "shop"}
	v := c.create(claim{name: "db", size: 32 * mib, use: fileSystem("ext4"), parameters: group})
	other := c.create(claim{name: "other", size: mib, use: rawBlock(readWriteOnce), parameters: group})
	old := a.startPod(v) + "/file"
	a.startPod(other)
	must(t, write(old, "first"))
	c.api.SetNode("a", "node.kubernetes.io/unreachable")
	requireRefusal(t, b.stage(v), codes.FailedPrecondition, "in use at node a")
	must(t, write(old, "second"))

	c.api.SetNode("a", kube.OutOfService)
	file := b.startPod(v) + "/file"
	if err := write(old, "too late"); err == nil {
		t.Error("the former node still writes")
	}
	requireContent(t, file, "second")
	must(t, write(file, "third"))
	must(t, write(a.path(other, "pod"), "not moved"))
	a.stopPod(v)
	b.stopPod(v)

	c.api.SetNode("a")
	requireContent(t, a.startPod(v)+"/file", "third")
	c.api.DeleteNode("a")
	must(t, c.delete(v))
}

func TestVolumeMovesFromADeadNode(t *testing.T) {
	c, a := installWithNode(t)
	b := c.addNode("b")
	v := c.create(claim{name: "db", size: 32 * mib, use: fileSystem("ext4")})
	must(t, write(a.startPod(v)+"/file", "first"))
	a.gateway.kill()
	defer a.gateway.restart() // its mount waits for it
	requireContent(t, b.startPod(v)+"/file", "first")
}

// TestClientOutsideTheClusterKeepsItsVolume: Kubernetes knows no node of that name, which must not count as a deleted one.
func TestClientOutsideTheClusterKeepsItsVolume(t *testing.T) {
	c, n := installWithNode(t)
	n.gateway.spec.Args = append(n.gateway.spec.Args, "--name=hv1")
	n.gateway.restart()
	v := c.create(claim{name: "disk", size: 4 * mib, use: rawBlock(readWriteOnce)})
	disk := n.startPod(v)
	requireRefusal(t, c.delete(v), codes.FailedPrecondition, `outside this cluster, by client "hv1"`)
	must(t, write(disk, "still there"))
}

// TestFailOverBetweenClusters follows docs/guides/kubernetes-failover.md: as planned to west, and by force back to east.
func TestFailOverBetweenClusters(t *testing.T) {
	tier.Long(t)
	east, a := installWithNode(t)
	west := install(t, "west", 1)
	b := west.addNode("a")
	token := filepath.Join(t.TempDir(), "token")
	east.mustOperator("mirror peer create-token kubernetes --out " + token)
	west.mustOperator("mirror peer import-token kubernetes --token-file " + token)
	west.mustOperator("mirror add kubernetes/...")
	v := east.create(claim{name: "db", size: 32 * mib, use: fileSystem("ext4")})
	must(t, write(a.startPod(v)+"/file", "east"))
	snapshot := east.snapshot(v, "nightly")
	awaitSnapshot := func(c *cluster, name string) {
		sitetest.Eventually(t, "the replica has "+name, func() bool {
			out, err := c.operator("snap", "list", v.id)
			return err == nil && strings.Contains(out, name)
		})
	}
	awaitSnapshot(west, "nightly")
	requireRefusal(t, b.stage(v), codes.FailedPrecondition, "")
	// At a replica these delete nothing, and leave nothing for a sidecar to repeat after the promotion.
	_, err := west.DeleteSnapshot(t.Context(), &csi.DeleteSnapshotRequest{SnapshotId: snapshot.GetSnapshot().GetSnapshotId()})
	must(t, errors.Join(err, west.delete(v)))

	gone := east.create(claim{name: "gone", size: mib, use: rawBlock(readWriteOnce)})
	sitetest.Eventually(t, "west follows a new volume", func() bool {
		_, err := west.operator("image", "info", gone.id)
		return err == nil
	})
	must(t, east.delete(gone))
	west.mustOperator("mirror remove " + filepath.Dir(gone.id))

	a.stopPod(v)
	east.mustOperator("mirror demote kubernetes")
	sitetest.Eventually(t, "west is promoted", func() bool {
		_, err := west.operator("mirror", "promote", "kubernetes")
		return err == nil
	})
	file := b.startPod(v) + "/file"
	requireContent(t, file, "east")
	must(t, write(file, "west"))
	west.snapshot(v, "last")
	awaitSnapshot(east, "last")

	west.site[0].kill()
	defer west.site[0].restart() // its mount waits for it
	east.mustOperator("mirror promote --force kubernetes")
	requireContent(t, a.startPod(v)+"/file", "west")
	requireContent(t, a.startPod(east.create(claim{name: "restored", size: v.size, use: v.use, from: snapshot}))+"/file", "east")
}

// TestVolumeNumbers measures, and runs only with TIDEMARK_NUMBERS:
//
//	TIDEMARK_NUMBERS=1 go test -tags medium -run TestVolumeNumbers -v ./cmd/tidemark-csi
func TestVolumeNumbers(t *testing.T) {
	if os.Getenv(sitetest.NumbersVariable) == "" {
		t.Skip("set " + sitetest.NumbersVariable)
	}
	const volumes, workers = 100, 10
	c := install(t, "east", 1)
	n := c.addNode("a")
	var pods errgroup.Group
	pods.SetLimit(workers)
	began := time.Now()
	for i := range volumes {
		pods.Go(func() error {
			v := claim{name: fmt.Sprint("pvc-", i), size: 1024 * mib, use: fileSystem("ext4")}
			reply, err := c.CreateVolume(t.Context(), v.request())
			if v.id = reply.GetVolume().GetVolumeId(); err != nil {
				return err
			}
			return errors.Join(n.stage(v), n.publish(v, "pod", false))
		})
	}
	must(t, pods.Wait())
	sitetest.Prompt(t, "100 volumes are created, staged and published", began, time.Minute)
}
