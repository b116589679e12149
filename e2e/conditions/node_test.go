//go:build long

package conditions_test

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

	"tidemark/e2e/harness"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

// folderOf returns the folder that ends the message of a condition in status.
func (o *observer) folderOf(name condition.Name) string {
	o.t.Helper()
	attention := harness.Query[struct{ Attention []overview.Attention }](o.at, "status").Attention
	for _, a := range attention {
		if at := strings.Index(a.Message.String(), os.TempDir()); a.Condition == name && at >= 0 {
			return a.Message.String()[at:]
		}
	}
	o.t.Fatalf("status names no folder for %s: %+v", name, attention)
	return ""
}

func TestConditionOfARestoredBackup(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := harness.StartSite(t, "east")
	createWritten(s, "own/a/disk")
	s.Terminate()
	restore := s.BackUp(t)
	s.Start()
	s.Must("pool", "create", "vms")
	s.Must("mirror", "enable", "vms")
	s.Must("mirror", "peer", "create-token", "vms")
	s.Terminate()
	restore()
	s.Start()
	o := observe(t, s)
	o.expect(condition.SiteRestored, s.Node())
	o.remedy(condition.SiteRestored, s.Node(), looking("access compare", "", func() { s.Must("access", "compare", "--accept") }))
}

func TestConditionOfADamagedGuestbook(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := harness.StartSite(t, "east")
	createWritten(s, "own/a/disk")
	s.Terminate()
	if err := os.WriteFile(s.Data()+".guests", []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	s.Start()
	o := observe(t, s)
	o.expect(condition.GuestbookDamaged, s.Node())
	o.remedy(condition.GuestbookDamaged, s.Node(), looking("access compare", "", func() { s.Must("access", "compare", "--accept") }))
}

// A bit flips in the last message of a journal.
func TestConditionsOfADamagedStore(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := harness.StartSite(t, "east")
	s.CreateImage("vms/a/disk", "1MiB")
	s.Put("vms/a/disk", 0, harness.Incompressible(4096))
	s.Terminate()
	blocks, err := filepath.Glob(filepath.Join(s.Data(), "nats", "jetstream", "*", "streams", "JOURNAL_*", "msgs", "*.blk"))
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
	s.Start()
	o := observe(t, s)
	o.expect(condition.StoreDamaged, s.Node())
	o.expect(condition.DirectoryNotServed, "vms/a")
	o.remedy(condition.DirectoryNotServed, "vms/a", looking("mirror status", "what each choice gives up", func() {
		o.followAdvice(condition.DirectoryNotServed, "vms/a", "journal reset")
	}))
	o.remedy(condition.StoreDamaged, s.Node(), byHand("remove the folder", func() { harness.RemoveAll(t, o.folderOf(condition.StoreDamaged)) }))
}

func TestConditionOfTooManyConnections(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := harness.NewSite(t, "east")
	s.Within = []string{"sh", "-c", `ulimit -n 400 && exec "$@"`, "sh"} // a quarter of them for connections
	s.Start()
	createWritten(s, "vms/a/disk")
	o := observe(t, s)
	taken := harness.TakeConnections(t, s)
	for _, nc := range taken[:10] { // for the commands
		nc.Close()
	}
	o.expect(condition.LimitReached, "nats")
	o.remedy(condition.LimitReached, "nats", byHand("close connections", func() {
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
	expireIn := func(d time.Duration) {
		harness.WriteCertificateFor(t, file, time.Now().Add(-300*day), time.Now().Add(d))
	}
	expireIn(day)
	s := harness.StartSite(t, "east", "--nbd-tls-cert", file, "--nbd-tls-key", file)
	createWritten(s, "vms/a/disk")
	o := observe(t, s)
	o.expect(condition.CertificateExpires, s.Node())
	o.remedy(condition.CertificateExpires, s.Node(), byHand("replace its files", func() { expireIn(300 * day) }))
	expireIn(-day)
	o.expect(condition.CertificateRefused, s.Node())
	o.remedy(condition.CertificateRefused, s.Node(), byHand("replace its files", func() { expireIn(300 * day) }))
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
	s := harness.StartSite(t, "east", hookFlags(t, secret, receiver)...)
	o, subject := observe(t, s), "webhook "+receiver.server.Listener.Addr().String()
	createWritten(s, "vms/a/disk")
	s.Must("mirror", "demote", "vms/a")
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
	s := harness.StartSite(t, "east", "--notify", "ntfy+"+server.URL+"/topic", "--heartbeat", server.URL)
	o, host := observe(t, s), server.Listener.Addr().String()
	createWritten(s, "vms/a/disk")
	repair := func() { fixed.Store(true) }
	o.expect(condition.HeartbeatFailing, "heartbeat "+host)
	o.remedy(condition.HeartbeatFailing, "heartbeat "+host, pastingAfter("notify test", "repair it", repair))

	fixed.Store(false)
	s.Refused(1, "internal", "notify", "test")
	o.expect(condition.NotifyFailing, "ntfy "+host)
	o.remedy(condition.NotifyFailing, "ntfy "+host, pastingAfter("notify test", "repair it", repair))
}

// Another program fills the disk to below the reserve. Events still fit.
func TestConditionOfAFullDisk(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := harness.NewSite(t, "east")
	s.OnDisk("200")
	s.Start()
	createWritten(s, "vms/a/disk")
	o := observe(t, s)
	hog := filepath.Join(s.Data(), "hog")
	if err := os.WriteFile(hog, make([]byte, 175<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	o.expect(condition.DiskFull, "vms/a")
	o.remedy(condition.DiskFull, "vms/a", byHand("remove what is not needed", func() { harness.RemoveAll(t, hog) }))
}
