package replayer

import (
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// A removal asks for this report, and must not take a folder that cannot be read for an empty one.
func TestSoftLogsThatCannotBeListedAreUnknownUntilTheyCan(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *Timeouts) { to.ReopenBackoff = 50 * time.Millisecond })
	at := sitetest.Start(t, "east")
	if err := os.MkdirAll(at.Node.SoftDir(""), 0o700); err != nil {
		t.Fatal(err)
	}
	var repaired atomic.Bool
	s := New(Deps{Bus: at.Bus, Node: at.Node, Log: at.Log, Timeouts: sitetest.Timeouts(t, DefaultTimeouts()), FS: vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if op.Kind == vfstest.OpReadDir && op.Name == at.Node.SoftDir("") && !repaired.Load() {
			return syscall.EIO
		}
		return nil
	})})
	sitetest.Run(t, s.Run)
	<-s.Ready()
	unknown := func(l api.SoftLog) bool { return l.Unknown && strings.Contains(l.Error, syscall.EIO.Error()) }
	if logs := s.soft.Logs(); !slices.ContainsFunc(logs, unknown) {
		t.Errorf("the node reports %+v", logs)
	}
	repaired.Store(true)
	sitetest.Eventually(t, "the node knows that it has none", func() bool { return len(s.soft.Logs()) == 0 })
}
