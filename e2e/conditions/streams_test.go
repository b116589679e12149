//go:build long

package conditions_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/status/condition"
)

// An external NATS server still has the users of release 0.2.0, which may neither purge a stream nor raise its limit.
func TestConditionOfAFullControlStream(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	i := harness.Install(t, "east")
	list, stored := harness.RunCommand(t, nil, "access", "key", i.Seed("operator"), i.Seed("node")).Stdout, harness.SecondRelease.UnpackAlone(t, "full")
	was, is := strings.Fields(harness.TextOf(filepath.Join(stored, "users.txt"))), strings.Fields(list) // role, key, role, key
	i.Write("nats/users.txt", list)
	i.Write("nats/users.conf", strings.NewReplacer(was[1], is[1], was[3], is[3]).Replace(harness.TextOf(filepath.Join(stored, "users.conf"))))
	i.StartNATS()
	js, err := jetstream.New(i.Visit(t, i.Key("node")).Nc)
	if err == nil {
		_, err = js.CreateStream(t.Context(), jetstream.StreamConfig{
			Name: events.StreamNotifications, Subjects: []string{events.NotifySubject, events.AckSubject}, MaxBytes: 1 << 20, Discard: jetstream.DiscardNew,
		})
	}
	if err == nil {
		_, err = js.Publish(t.Context(), "tidemark.notify.n", make([]byte, 950<<10))
	}
	if err != nil {
		t.Fatal(err)
	}
	i.Process = i.Serve("serve", "--nats-url", i.URL(), "--nats-monitor", "http://"+i.Monitor, "--creds", i.Seed("node"), "--nbd", "unix:"+i.Socket, "--http", i.HTTP)
	i.AwaitReady(t)
	createWritten(i.Site, "vms/a/disk")
	o := observe(t, i.Site)
	o.expect(condition.ControlStreamFull, events.StreamNotifications)
	if status := i.Run("status").Stdout; !strings.Contains(status, "STREAM.UPDATE.NOTIFICATIONS") || !strings.Contains(status, "access users") {
		t.Errorf("status names neither cause nor remedy:\n%s", status)
	}

	o.remedy(condition.ControlStreamFull, events.StreamNotifications, byHand("`access users` of this release", func() {
		i.RenderUsers()
		i.Server.Signal(t, syscall.SIGHUP)
	}))
	i.Terminate()
	i.Server.Kill()
	for _, log := range i.Logs { // the refusals in them were the point
		if !t.Failed() {
			_ = os.Truncate(log, 0)
		}
	}
}
