//go:build long

package e2e_test

import (
	"bytes"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

// folderOf returns the folder that ends the message of a condition in status.
func (o *observer) folderOf(name condition.Name) string {
	o.t.Helper()
	attention := query[struct{ Attention []overview.Attention }](o.at, "status").Attention
	for _, a := range attention {
		if at := strings.Index(a.Message, os.TempDir()); a.Condition == name && at >= 0 {
			return a.Message[at:]
		}
	}
	o.t.Fatalf("status names no folder for %s: %+v", name, attention)
	return ""
}

func removeAll(t *testing.T, path string) {
	t.Helper()
	if err := os.RemoveAll(path); err != nil {
		t.Fatal(err)
	}
}

func TestConditionOfARestoredBackup(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := startSite(t, "east")
	s.terminate()
	restore := s.backUp(t)
	s.start()
	s.must("pool", "create", "vms")
	s.must("mirror", "enable", "vms")
	s.must("mirror", "peer", "create-token", "vms")
	s.terminate()
	restore()
	s.start()
	o := observe(t, s)
	o.expect(condition.SiteRestored, s.node())
	s.must("access", "compare", "--accept")
	o.expectEnded(condition.SiteRestored, s.node())
}

// A bit flips in the last message of a journal.
func TestConditionsOfADamagedStore(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := startSite(t, "east")
	s.createImage("vms/a/disk", "1MiB")
	s.put("vms/a/disk", 0, incompressible(4096))
	s.terminate()
	blocks, err := filepath.Glob(filepath.Join(s.data(), "nats", "jetstream", "*", "streams", "JOURNAL_*", "msgs", "*.blk"))
	if err != nil || len(blocks) != 1 {
		t.Fatalf("the journal's blocks: %q, %v", blocks, err)
	}
	content, err := os.ReadFile(blocks[0])
	if err != nil {
		t.Fatal(err)
	}
	content[len(content)-40] ^= 1
	if err := os.WriteFile(blocks[0], content, 0o600); err != nil {
		t.Fatal(err)
	}
	s.start()
	o := observe(t, s)
	o.expect(condition.StoreDamaged, s.node())
	o.expect(condition.DirectoryNotServed, "vms/a")
	removeAll(t, o.folderOf(condition.StoreDamaged))
	s.must("journal", "reset", "vms/a")
	o.expectEnded(condition.StoreDamaged, s.node())
	o.expectEnded(condition.DirectoryNotServed, "vms/a")
}

func TestConditionOfTooManyConnections(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := newSite(t, "east")
	s.within = []string{"sh", "-c", `ulimit -n 400 && exec "$@"`, "sh"} // a quarter of them for connections
	s.start()
	o := observe(t, s)
	taken := takeConnections(t, s)
	for _, nc := range taken[:10] { // for the commands
		nc.Close()
	}
	o.expect(condition.LimitReached, "nats")
	for _, nc := range taken {
		nc.Close()
	}
	o.expectEnded(condition.LimitReached, "nats")
}

// The certificate's file is replaced while the process runs.
func TestConditionsOfACertificate(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	const day = 24 * time.Hour
	file := filepath.Join(t.TempDir(), "nbd.pem")
	expireIn := func(d time.Duration) { writeCertificateFor(t, file, time.Now().Add(-300*day), time.Now().Add(d)) }
	expireIn(day)
	s := startSite(t, "east", "--nbd-tls-cert", file, "--nbd-tls-key", file)
	o := observe(t, s)
	o.expect(condition.CertificateExpires, s.node())
	expireIn(-day)
	o.expect(condition.CertificateRefused, s.node())
	expireIn(300 * day)
	o.expectEnded(condition.CertificateRefused, s.node())
	o.expectEnded(condition.CertificateExpires, s.node())
}

func TestConditionOfARefusingWebhook(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	secret := bytes.Repeat([]byte("secret"), 5)
	var fixed atomic.Bool
	receiver := newHook(t, secret, func(e cloudEvent) int {
		if e.Type == "tidemark.directory.demoted" && !fixed.Load() {
			return http.StatusGone
		}
		return http.StatusOK
	})
	s := startSite(t, "east", hookFlags(t, secret, receiver)...)
	o, subject := observe(t, s), "webhook "+receiver.server.Listener.Addr().String()
	s.createImage("vms/a/disk", "1MiB")
	s.must("mirror", "demote", "vms/a")
	o.expect(condition.DeadLetters, subject)
	fixed.Store(true)
	obey(t, advised(t, s, subject))
	o.expectEnded(condition.DeadLetters, subject)
}

// Another program fills the disk to below the reserve. Events still fit.
func TestConditionOfAFullDisk(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := newSite(t, "east")
	s.onDisk("200")
	s.start()
	s.createImage("vms/a/disk", "1MiB")
	o := observe(t, s)
	hog := filepath.Join(s.data(), "hog")
	if err := os.WriteFile(hog, make([]byte, 175<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	o.expect(condition.DiskFull, "vms/a")
	removeAll(t, hog)
	o.expectEnded(condition.DiskFull, "vms/a")
}
