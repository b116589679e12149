package replayer

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// narrowDisk refuses some uses, but never stops replication, so that a vault can lag.
type narrowDisk struct {
	*diskspace.Disks
	refuses atomic.Uint32          // the last [diskspace.Use] that has no room, unless it is zero
	asked   atomic.Pointer[func()] // called before background work gets its answer
}

func (d *narrowDisk) Check(u diskspace.Use) error {
	if last := diskspace.Use(d.refuses.Load()); last != 0 && u <= last {
		return &diskspace.FullError{Where: "the disk"}
	}
	return nil
}

func (d *narrowDisk) FitsBackground(bytes uint64) error {
	if bytes == 0 {
		return nil
	}
	err := d.Check(diskspace.Background)
	if asked := d.asked.Load(); asked != nil {
		(*asked)()
	}
	return err
}

// retainRig is a replica, west, of three blocks at east.
type retainRig struct {
	*party
	east *party
	disk *narrowDisk
	rule atomic.Pointer[func(vfstest.Op) error] // for the files of the first vault
}

func newRetainRig(t *testing.T) *retainRig {
	t.Helper()
	t.Parallel()
	r := &retainRig{disk: &narrowDisk{}}
	r.east, r.party = newPairOn(t, r.disk)
	r.east.withThreeBlocks()
	r.publish(&events.DirectoryMapped{Directory: r.id, Pool: "vms", Node: r.at.Node.Name, Role: events.Slave})
	r.followOn(vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if rule := r.rule.Load(); rule != nil && strings.HasPrefix(op.Name, r.folder(1)) {
			return (*rule)(op)
		}
		return nil
	}))
	r.follow()
	r.sameAs(r.east)
	return r
}

func (r *retainRig) folder(vault uint32) string {
	return store.VaultDir(r.at.Node.ReplicaDir(r.id), vault)
}

func (r *retainRig) publish(f events.Fact) {
	r.t.Helper()
	if _, err := r.at.Bus.Publish(r.t.Context(), events.StreamDirectories, f); err != nil {
		r.t.Fatal(err)
	}
}

func (r *retainRig) retain(keep time.Duration) {
	r.t.Helper()
	r.publish(&events.DirectoryConfigured{Directory: r.id, Pool: "vms", Retain: keep})
}

func (r *retainRig) awaitRetention(what string, ok func(api.Retention) bool) {
	r.t.Helper()
	sitetest.Eventually(r.t, what, func() bool {
		status := r.follower.vaults.Status(r.id)
		return status != nil && ok(*status)
	})
}

func healthy(status api.Retention) bool { return status == api.Retention{Active: true} }

// change writes at east, and returns the position when the replica has it.
func (r *retainRig) change(bytesOf byte) events.Position {
	r.t.Helper()
	r.east.write("disk0", bytes.Repeat([]byte{bytesOf}, store.BlockSize), 8*store.BlockSize)
	r.sameAs(r.east)
	return r.status().Applied.Position
}

func (r *retainRig) awaitVaultAt(at events.Position) {
	r.t.Helper()
	sitetest.Eventually(r.t, "the vault has released the journal", func() bool { return r.follower.vaults.Needed(r.id) >= at })
}

func (r *retainRig) awaitPoint(vault uint32, at events.Position) {
	r.t.Helper()
	sitetest.Eventually(r.t, "there is a point", func() bool {
		request := api.VaultRequest{Directory: r.id, Vault: vault}
		got, _ := api.VaultList.At(r.at.Node.Name).Call(r.t.Context(), api.ToSite(r.at.Bus.Conn()), request)
		return slices.ContainsFunc(got.Points, func(p api.RetainedPoint) bool { return p.Number == vault && p.Position >= at })
	})
}

// clone clones a point, and returns the store.
func (r *retainRig) clone(vault uint32, at events.Position) *store.Store {
	r.t.Helper()
	request := api.VaultCloneRequest{Directory: r.id, Vault: vault, PastCloneRequest: api.PastCloneRequest{
		Position: at, Into: "00000000000000aa", Node: r.at.Node.Name, Name: events.DirectoryName{Pool: "vms", Path: "/past"},
	}}
	err := api.VaultClone.At(r.at.Node.Name).Do(r.t.Context(), api.Watch(api.ToSite(r.at.Bus.Conn()), sitetest.WaitTimeout, nil), request)
	if err != nil {
		r.t.Fatal(err)
	}
	st, err := store.Open(vfs.OS(), r.at.Node.ReplicaDir(request.Into))
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { _ = st.Close() })
	return st
}

func TestVaultCatchesUpWhenItIsListed(t *testing.T) {
	tier.Long(t)
	r := newRetainRig(t)
	r.retain(24 * time.Hour)
	r.awaitRetention("it has a vault", healthy)
	r.change(1)
	applied := r.change(2)
	sitetest.Eventually(t, "the vault has the writes", func() bool {
		_, err := api.VaultList.At(r.at.Node.Name).Call(t.Context(), api.ToSite(r.at.Bus.Conn()), api.VaultRequest{Directory: r.id})
		return err == nil && r.follower.vaults.Needed(r.id) >= applied
	})
}

func TestVaultOnAFullDisk(t *testing.T) {
	tier.Long(t)
	r := newRetainRig(t)
	r.retain(24 * time.Hour)
	r.awaitRetention("it has a vault", healthy)
	r.disk.refuses.Store(uint32(diskspace.Background))
	applied := r.change(1)
	r.awaitVaultAt(applied) // or the journal could never give its space back

	r.disk.refuses.Store(uint32(diskspace.Data))
	r.change(2)
	r.awaitRetention("the vault waits", func(status api.Retention) bool { return status.Full != "" })
	r.stop()
	if err := os.Remove(filepath.Join(r.folder(1), "closed")); err != nil { // as after a kill
		t.Fatal(err)
	}
	r.restartFollower()
	r.follow()
	r.retain(48 * time.Second)
	r.awaitPoint(1, applied) // so its recovery has ended
	r.clone(1, applied)
}

func TestNewVaultThatOutgrowsTheDiskStopsNoReplication(t *testing.T) {
	tier.Medium(t)
	r := newRetainRig(t)
	copying, proceed := make(chan struct{}), make(chan struct{})
	pause := sync.OnceFunc(func() { close(copying); <-proceed })
	r.disk.asked.Store(new(func() {
		if _, err := os.Stat(r.folder(1)); err == nil { // the only object is being copied
			pause()
		}
	}))
	r.retain(time.Hour)
	<-copying
	r.change(1)
	r.disk.refuses.Store(uint32(diskspace.Data))
	close(proceed)
	r.awaitRetention("the copy is given up", func(status api.Retention) bool {
		return status.Full == "" && strings.Contains(status.Error.String(), "is full")
	})
	r.disk.refuses.Store(0)
	r.awaitRetention("it has a vault", healthy)
}

func TestNewVaultSparesAFolderThatHasAppeared(t *testing.T) {
	tier.Medium(t)
	r := newRetainRig(t)
	layer := filepath.Join(r.folder(1), "layers", "1.img")
	if err := errors.Join(os.MkdirAll(filepath.Dir(layer), 0o700), os.WriteFile(layer, []byte("its metadata are not back yet"), 0o600)); err != nil {
		t.Fatal(err)
	}
	r.retain(24 * time.Second)
	r.awaitPoint(2, 0)
	r.awaitRetention("the folder is named", func(status api.Retention) bool {
		return status.Active && strings.Contains(status.Error.String(), "delete "+r.folder(1))
	})
	if err := os.Rename(r.folder(1), r.folder(1)+".gone"); err != nil {
		t.Fatal(err)
	}
	r.awaitRetention("the alarm has ended", healthy)
}

func TestVaultThatKeepsFailingIsReplaced(t *testing.T) {
	tier.Long(t)
	r := newRetainRig(t)
	r.retain(time.Hour)
	r.awaitRetention("it has a vault", healthy)
	r.rule.Store(new(func(op vfstest.Op) error {
		if op.Kind == vfstest.OpWrite {
			return syscall.EACCES
		}
		return nil
	}))
	r.awaitPoint(2, r.change(1))
}

func TestNewVaultGetsNoBadBlockThatCanBeRepaired(t *testing.T) {
	tier.Medium(t)
	r := newRetainRig(t)
	r.spoilSecondBlock(".img")
	r.retain(time.Hour)
	r.awaitRetention("it has a vault", healthy)
	if got, err := r.clone(1, r.status().Applied.Position).Reader().CopyObject(1, 0, nil); err != nil || got.Good.Count() != 3 {
		t.Errorf("good %b, bad %b, %v", got.Good, got.Bad, err)
	}
}
