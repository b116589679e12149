//go:build long

package e2e_test

import (
	"bytes"
	"net/http"
	"net/http/httptest"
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
	s.createWritten("own/a/disk")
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
	o.remedy(condition.SiteRestored, s.node(), looking("access compare", "", func() { s.must("access", "compare", "--accept") }))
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
	o.remedy(condition.DirectoryNotServed, "vms/a", looking("mirror status", "what each choice gives up", func() {
		o.followAdvice(condition.DirectoryNotServed, "vms/a", "journal reset")
	}))
	o.remedy(condition.StoreDamaged, s.node(), byHand("remove the folder", func() { removeAll(t, o.folderOf(condition.StoreDamaged)) }))
}

func TestConditionOfTooManyConnections(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := newSite(t, "east")
	s.within = []string{"sh", "-c", `ulimit -n 400 && exec "$@"`, "sh"} // a quarter of them for connections
	s.start()
	s.createWritten("vms/a/disk")
	o := observe(t, s)
	taken := takeConnections(t, s)
	for _, nc := range taken[:10] { // for the commands
		nc.Close()
	}
	o.expect(condition.LimitReached, "nats")
	o.remedy(condition.LimitReached, "nats", byHand("end some", func() {
		for _, nc := range taken {
			nc.Close()
		}
	}))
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
	s.createWritten("vms/a/disk")
	o := observe(t, s)
	o.expect(condition.CertificateExpires, s.node())
	o.remedy(condition.CertificateExpires, s.node(), byHand("replace its files", func() { expireIn(300 * day) }))
	expireIn(-day)
	o.expect(condition.CertificateRefused, s.node())
	o.remedy(condition.CertificateRefused, s.node(), byHand("replace its files", func() { expireIn(300 * day) }))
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
	s.createWritten("vms/a/disk")
	s.must("mirror", "demote", "vms/a")
	o.expect(condition.DeadLetters, subject)
	o.remedy(condition.DeadLetters, subject, pastingAfter("webhook dead retry", "fix the receiver", func() { fixed.Store(true) }))
}

func TestConditionsOfReceivers(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	var fixed atomic.Bool
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if !fixed.Load() {
			w.WriteHeader(http.StatusForbidden)
		}
	}))
	t.Cleanup(server.Close)
	s := startSite(t, "east", "--notify", "ntfy+"+server.URL+"/topic", "--heartbeat", server.URL)
	o, host := observe(t, s), server.Listener.Addr().String()
	s.createWritten("vms/a/disk")
	repair := func() { fixed.Store(true) }
	o.expect(condition.HeartbeatFailing, "heartbeat "+host)
	o.remedy(condition.HeartbeatFailing, "heartbeat "+host, pastingAfter("notify test", "repair it", repair))

	fixed.Store(false)
	s.refused(1, "internal", "notify", "test")
	o.expect(condition.NotifyFailing, "ntfy "+host)
	o.remedy(condition.NotifyFailing, "ntfy "+host, pastingAfter("notify test", "repair it", repair))
}

// Another program fills the disk to below the reserve. Events still fit.
func TestConditionOfAFullDisk(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := newSite(t, "east")
	s.onDisk("200")
	s.start()
	s.createWritten("vms/a/disk")
	o := observe(t, s)
	hog := filepath.Join(s.data(), "hog")
	if err := os.WriteFile(hog, make([]byte, 175<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	o.expect(condition.DiskFull, "vms/a")
	o.remedy(condition.DiskFull, "vms/a", byHand("remove what is not needed", func() { removeAll(t, hog) }))
}
