//go:build long

package e2e_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
	"tidemark/services/journal"
	"tidemark/services/notifier"
	"tidemark/services/policy"
)

// monitorEagerly is monitorQuickly for the conditions whose events wait for many times the usual period.
func monitorEagerly(t *testing.T) {
	monitorQuickly(t)
	sitetest.SetTimeouts(t, func(to *notifier.Timeouts) { to.Monitor.Settle = 100 * time.Millisecond })
}

// followAdvice runs in a shell the command with some words that status prints for a condition of a subject.
func (o *observer) followAdvice(name condition.Name, subject, words string) {
	o.t.Helper()
	var command string
	o.await("status advises "+words+" for "+string(name), func() error {
		status, err := try[struct{ Attention []overview.Attention }](o.at, "status")
		for _, a := range status.Attention {
			choices := strings.Split(a.Do, overview.Or)
			i := slices.IndexFunc(choices, func(choice string) bool { return contains(choice, words) })
			if a.Condition == name && a.What == subject && i >= 0 {
				_, command, _ = strings.Cut(choices[i], "tidemark --nats-url ")
			}
		}
		return errors.Join(err, unless(command != "", "%+v", status.Attention))
	})
	obey(o.t, "tidemark --nats-url "+command)
}

// A slow link holds up first the copy and then the journal, which in the end is no longer kept for the replica.
func TestConditionsOfASlowReplica(t *testing.T) {
	t.Parallel()
	monitorEagerly(t)
	const slow, size = 64 << 10, 16 << 20 // the link needs minutes, and so outlasts any wait
	east, west, wire := linkedPair(t)
	o := observe(t, east)
	east.createImage("vms/a/disk", "16MiB")
	east.put("vms/a/disk", 0, incompressible(size))
	wire.setRate(slow)
	west.must("mirror", "add", "vms/a")
	o.expect(condition.CopySyncing, "site west")
	wire.setRate(0)
	o.expectEnded(condition.CopySyncing, "site west")

	west.must("mirror", "set", "vms/a", "--target-rpo", "1s")
	awaitLevel(t, east, west, "vms/a")
	wire.setRate(slow)
	east.put("vms/a/disk", 0, incompressible(size))
	o.expect(condition.ReplicaLagging, "site west")
	wire.setRate(0)
	o.expectEnded(condition.ReplicaLagging, "site west")

	east.must("journal", "disconnect", "vms/a", "--client", "west.west-1")
	o.expect(condition.ReplicaDisconnected, "site west")
	o.followAdvice(condition.ReplicaDisconnected, "site west", "mirror resync")
	o.expectEnded(condition.ReplicaDisconnected, "site west")
}

// A synchronous directory waits for its dead replica, goes on without it, and fills its journal for it.
func TestConditionsOfASynchronousDirectory(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.SiteAway, to.ReplicaSilence = 2*time.Second, 4*time.Second })
	east, west := pair(t, "--journal-max-bytes", "64MiB", "--journal-lag-bytes", "never")
	o := observe(t, east)
	east.createImage("vms/prod/disk", "1MiB")
	west.must("mirror", "add", "vms/prod")
	east.must("mirror", "set", "vms/prod", "--synchronous")
	awaitSynchrony(east, "synchronous", "")

	west.kill()
	conn := east.dial("vms/prod/disk")
	defer hangUp(conn)
	answer := writeSafely(t.Context(), conn)
	o.expect(condition.SynchronousWaiting, "vms/prod")
	o.followAdvice(condition.SynchronousWaiting, "vms/prod", "degrade")
	o.expect(condition.SynchronousDegraded, "vms/prod")
	o.expectEnded(condition.SynchronousWaiting, "vms/prod")
	if err := <-answer; err != nil {
		t.Fatal(err)
	}

	content := incompressible(1 << 20)
	for range 58 { // just over nine tenths
		east.put("vms/prod/disk", 0, content)
	}
	o.expect(condition.JournalNearlyFull, "vms/prod")
	o.followAdvice(condition.JournalNearlyFull, "vms/prod", "journal status")
	west.start()
	o.expectEnded(condition.JournalNearlyFull, "vms/prod")
	o.expectEnded(condition.SynchronousDegraded, "vms/prod")
}

// The peers have no directory, so no replica tells of the link.
func TestConditionsOfAPeer(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	sitetest.SetTimeouts(t, func(to *policy.Timeouts) { to.ContactLost, to.Hello = time.Second, time.Second })
	east, west, wire := linkedPair(t)
	atEast, atWest := observe(t, east), observe(t, west)
	wire.Cut()
	atWest.expect(condition.PeerUnreachable, "site east")
	atEast.expect(condition.PeerUnreachable, "site west")
	wire.Heal()
	atWest.expectEnded(condition.PeerUnreachable, "site east")
	atEast.expectEnded(condition.PeerUnreachable, "site west")

	west.must("mirror", "peer", "remove", "vms", "east")
	atEast.expect(condition.MirroringEnded, "pool vms")
	atEast.followAdvice(condition.MirroringEnded, "pool vms", "peer remove")
	atEast.expectEnded(condition.MirroringEnded, "pool vms")
}

// The old primary gives up its history, and keeps what it wrote until the operator has looked at it.
func TestConditionsOfAResolvedSplitBrain(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	east, west := pair(t)
	o := observe(t, east)
	east.createImage("vms/a/disk", "1MiB")
	west.must("mirror", "add", "vms/a")
	awaitLevel(t, east, west, "vms/a")
	west.terminate()
	east.put("vms/a/disk", 0, []byte("east"))
	east.terminate()
	west.start()
	west.must("mirror", "promote", "--force", "vms/a")
	west.put("vms/a/disk", 0, []byte("west"))
	east.start()
	o.expect(condition.SplitBrain, "vms/a")
	o.followAdvice(condition.SplitBrain, "vms/a", "keeps the history of west")
	o.expectEnded(condition.SplitBrain, "vms/a")

	kept := o.awaitSubject(condition.ConflictImage)
	o.expect(condition.ConflictImage, kept)
	o.followAdvice(condition.ConflictImage, kept, "image remove")
	o.expectEnded(condition.ConflictImage, kept)
}

// awaitSubject returns the subject of a condition, for one that the test cannot know in advance.
func (o *observer) awaitSubject(name condition.Name) (subject string) {
	o.t.Helper()
	o.await("status shows "+string(name), func() error {
		status, err := try[struct{ Attention []overview.Attention }](o.at, "status")
		if i := slices.IndexFunc(status.Attention, func(a overview.Attention) bool { return a.Condition == name }); i >= 0 {
			subject = status.Attention[i].What
		}
		return errors.Join(err, unless(subject != "", "%+v", status.Attention))
	})
	return subject
}
