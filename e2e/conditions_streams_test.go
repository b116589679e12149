//go:build long

package e2e_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/status/condition"
)

// An external NATS server still has the users of release 0.2.0, which may neither purge a stream nor raise its limit.
func TestConditionOfAFullControlStream(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	i := install(t, "east")
	i.write("nats/users.txt", runCommand(t, nil, "access", "key", i.seed("operator"), i.seed("node")).stdout)
	i.write("nats/users.conf", runProgram(t, secondRelease.program(t), nil, "access", "users", "--site", i.name, filepath.Join(i.etc, "nats/users.txt")).stdout)
	i.startNATS()
	js, err := jetstream.New(i.visit(t, i.key("node")).nc)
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
	i.process = i.serve("serve", "--nats-url", i.url(), "--nats-monitor", "http://"+i.monitor, "--creds", i.seed("node"), "--nbd", "unix:"+i.socket, "--http", i.http)
	i.awaitReady(t)
	i.createWritten("vms/a/disk")
	o := observe(t, i.site)
	o.expect(condition.ControlStreamFull, events.StreamNotifications)
	if status := i.run("status").stdout; !strings.Contains(status, "STREAM.UPDATE.NOTIFICATIONS") || !strings.Contains(status, "access users") {
		t.Errorf("status names neither cause nor remedy:\n%s", status)
	}

	o.remedy(condition.ControlStreamFull, events.StreamNotifications, byHand("`access users` of this release", func() {
		i.renderUsers()
		i.server.signal(t, syscall.SIGHUP)
	}))
	i.terminate()
	i.server.kill()
	for _, log := range i.logs { // the refusals in them were the point
		if !t.Failed() {
			_ = os.Truncate(log, 0)
		}
	}
}
