//go:build medium || long

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"google.golang.org/grpc/codes"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

func TestNewPodNeverGetsARenamedImage(t *testing.T) {
	c, n := installWithNode(t)
	for file, v := range map[string]claim{
		"/file": {name: "files", size: 32 * mib, use: fileSystem("ext4")},
		"":      {name: "raw", size: 4 * mib, use: rawBlock(readWriteOnce)},
	} {
		v = c.create(v)
		must(t, write(n.startPod(v)+file, "old"))
		c.mustOperator("image rename " + v.id + " old")
		c.create(v)
		requireRefusal(t, n.publish(v, "second", false), codes.FailedPrecondition, "another image")
		n.replacePod(v)
		must(t, write(n.path(v, "pod")+file, "new"))
		n.stopPod(v)
		c.mustOperator("image rename " + v.id + " new")
		c.mustOperator("image rename " + filepath.Dir(v.id) + "/old disk")
		requireContent(t, n.startPod(v)+file, "old")
	}
}

// replacePod starts a pod so soon after the last one's end that the kubelet does not unstage.
func (n *node) replacePod(v claim) {
	n.t.Helper()
	sitetest.Eventually(n.t, "nothing uses the pod's volume", func() bool { return n.unpublish(v, "pod") == nil })
	must(n.t, n.publish(v, "pod", false))
}

func (c *cluster) createOfEachFileSystem() []claim {
	return []claim{
		c.create(claim{name: "ext4", size: 32 * mib, use: fileSystem("ext4")}),
		c.create(claim{name: "xfs", size: 320 * mib, use: fileSystem("xfs")}),
	}
}

func TestFrozenVolumeLeavesItsNode(t *testing.T) {
	c, n := installWithNode(t)
	for _, v := range c.createOfEachFileSystem() {
		pod := n.startPod(v)
		freeze := func() error { return exec.Command("/sbin/fsfreeze", "--freeze", pod).Run() }
		must(t, freeze())
		must(t, n.stage(v))
		must(t, n.publish(v, "second", false))
		must(t, n.unpublish(v, "second"))
		if freeze() == nil {
			t.Error("another pod has ended the freeze")
		}
		n.replacePod(v)
		if err := freeze(); err != nil {
			t.Errorf("the next pod finds it frozen: %v", err)
		}
		n.stopPod(v)
		must(t, c.delete(v))
	}
}

func TestNewPodNeverGetsAnAbortedFileSystem(t *testing.T) {
	tier.Long(t)
	c, n := installWithNode(t)
	all := c.createOfEachFileSystem()
	for _, v := range all {
		must(t, write(n.startPod(v)+"/file", "kept"))
	}
	patient := n.gateway.spec
	n.gateway.spec.Args = append(n.gateway.spec.Args, "--patience=2s")
	n.gateway.restart()
	for _, v := range all {
		must(t, write(n.path(v, "pod")+"/other", "the device has resumed"))
	}
	c.site[0].kill()
	for _, v := range all { // only the journal is written, so ext4 does not notice that it aborts
		f, err := os.Open(n.path(v, "pod") + "/file")
		must(t, err)
		if f.Chmod(0o644) == nil && f.Sync() == nil {
			t.Errorf("%s is synced without a site", v.name)
		}
		f.Close()
	}
	c.site[0].restart()
	n.gateway.spec = patient
	n.gateway.restart()
	requireRefusal(t, n.stage(all[0]), codes.Unavailable, "takes no more writes")
	for _, v := range all {
		for range 2 { // before and after a write has failed
			requireRefusal(t, n.publish(v, "second", false), codes.FailedPrecondition, "takes no more writes")
			if write(n.path(v, "pod")+"/other", "never") == nil {
				t.Errorf("%s has not aborted", v.name)
			}
		}
		n.replacePod(v)
		requireContent(t, n.path(v, "pod")+"/file", "kept")
		must(t, write(n.path(v, "pod")+"/file", "more"))
	}
}

// The kubelet takes the volume for staged throughout, so it repeats only the publication.
func TestPodStartsAfterAFailedRestaging(t *testing.T) {
	c, n := installWithNode(t)
	v := c.create(claim{name: "files", size: 32 * mib, use: fileSystem("ext4")})
	must(t, n.stage(v))
	c.mustOperator("image rename " + v.id + " old")
	c.create(v)
	c.mustOperator("image feature enable " + v.id + " shared")
	for range 2 {
		requireRefusal(t, n.publish(v, "pod", false), codes.FailedPrecondition, "shared")
	}
	c.mustOperator("image feature disable " + v.id + " shared")
	must(t, n.publish(v, "pod", false))
	must(t, write(n.path(v, "pod")+"/file", "new"))
	n.stopPod(v)
	requireRefusal(t, n.publish(v, "late", false), codes.FailedPrecondition, "not staged")
}
