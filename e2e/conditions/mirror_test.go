//go:build long

package conditions_test

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/hints"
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
		status, err := harness.Try[struct{ Attention []overview.Attention }](o.at, "status")
		for _, a := range status.Attention {
			choices := strings.Split(a.Do.String(), hints.Or)
			i := slices.IndexFunc(choices, func(choice string) bool { return harness.Contains(choice, words) })
			if a.Condition == name && a.What == subject && i >= 0 {
				_, command, _ = strings.Cut(choices[i], "tidemark --nats-url ")
			}
		}
		return errors.Join(err, harness.Unless(command != "", "%+v", status.Attention))
	})
	harness.Obey(o.t, "tidemark --nats-url "+command)
}

// A slow link holds up first the copy and then the journal, which in the end is no longer kept for the replica.
func TestConditionsOfASlowReplica(t *testing.T) {
	t.Parallel()
	monitorEagerly(t)
	const slow, size = 64 << 10, 16 << 20 // the link needs minutes, and so outlasts any wait
	east, west, wire := harness.LinkedPair(t)
	o := observe(t, east)
	east.CreateImage("vms/a/disk", "16MiB")
	east.Put("vms/a/disk", 0, harness.Incompressible(size))
	wire.SetRate(slow)
	west.Must("mirror", "add", "vms/a")
	o.expect(condition.CopySyncing, "site west")
	o.remedy(condition.CopySyncing, "site west", byHand("it goes on by itself", func() { wire.SetRate(0) }))

	west.Must("mirror", "set", "vms/a", "--target-rpo", "1s")
	harness.AwaitLevel(t, east, west, "vms/a")
	wire.SetRate(slow)
	east.Put("vms/a/disk", 0, harness.Incompressible(size))
	o.expect(condition.ReplicaLagging, "site west")
	o.remedy(condition.ReplicaLagging, "site west", byHand("check the link", func() { wire.SetRate(0) }))

	east.Must("journal", "disconnect", "vms/a", "--client", "west.west-1")
	o.expect(condition.ReplicaDisconnected, "site west")
	o.remedy(condition.ReplicaDisconnected, "site west", pasting("mirror resync --keep-refused"))
}

// A synchronous directory waits for its dead replica, goes on without it, and fills its journal for it.
func TestConditionsOfASynchronousDirectory(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.SiteAway, to.ReplicaSilence = 2*time.Second, 4*time.Second })
	east, west := harness.Pair(t, "--journal-max-bytes", "64MiB", "--journal-lag-bytes", "never")
	o := observe(t, east)
	createWritten(east, "vms/prod/disk")
	west.Must("mirror", "add", "vms/prod")
	east.Must("mirror", "set", "vms/prod", "--synchronous")
	harness.AwaitSynchrony(east, "synchronous", "")

	west.Kill()
	conn := east.Dial("vms/prod/disk")
	defer harness.HangUp(conn)
	answer := harness.WriteSafely(t.Context(), conn)
	o.expect(condition.SynchronousWaiting, "vms/prod")
	o.remedy(condition.SynchronousWaiting, "vms/prod", pasting("--when-away degrade"))
	o.expect(condition.SynchronousDegraded, "vms/prod")
	if err := <-answer; err != nil {
		t.Fatal(err)
	}

	content := harness.Incompressible(1 << 20)
	for range 58 { // just over nine tenths
		east.Put("vms/prod/disk", 0, content)
	}
	o.expect(condition.JournalNearlyFull, "vms/prod")
	o.remedy(condition.SynchronousDegraded, "vms/prod", byHand("bring a replica back", func() {
		o.remedy(condition.JournalNearlyFull, "vms/prod", looking("journal status", "which copy it waits for", func() { west.Start() }))
	}))
}

// The peers have no directory, so no replica tells of the link.
func TestConditionsOfAPeer(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	sitetest.SetTimeouts(t, func(to *policy.Timeouts) { to.ContactLost, to.Hello = time.Second, time.Second })
	east, west, wire := harness.LinkedPair(t)
	atEast, atWest := observe(t, east), observe(t, west)
	createWritten(east, "unmirrored/a/disk")
	wire.Cut()
	atWest.expect(condition.PeerUnreachable, "site east")
	atEast.expect(condition.PeerUnreachable, "site west")
	atEast.remedy(condition.PeerUnreachable, "site west", byHand("the network between the sites", func() { wire.Heal() }))
	atWest.expectEnded(condition.PeerUnreachable, "site east")

	west.Must("mirror", "peer", "remove", "vms", "east")
	atEast.expect(condition.MirroringEnded, "pool vms")
	atEast.remedy(condition.MirroringEnded, "pool vms", pasting("peer remove"))
}

// The old primary gives up its history, and keeps what it wrote until the operator has looked at it.
func TestConditionsOfAResolvedSplitBrain(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	east, west := harness.Pair(t)
	o := observe(t, east)
	east.CreateImage("vms/a/disk", "1MiB")
	west.Must("mirror", "add", "vms/a")
	harness.AwaitLevel(t, east, west, "vms/a")
	west.Terminate()
	east.Put("vms/a/disk", 0, []byte("east"))
	east.Terminate()
	west.Start()
	west.Must("mirror", "promote", "--force", "vms/a")
	west.Put("vms/a/disk", 0, []byte("west"))
	east.Start()
	o.expect(condition.SplitBrain, "vms/a")
	for _, at := range []*harness.Site{east, west} {
		harness.Await(t, harness.WaitTimeout, "every view at "+at.Name+" first offers to keep west", func() error { return offersFirst(at, "--keep west") })
	}
	o.remedy(condition.SplitBrain, "vms/a", pasting("at east # keeps the history of west"))

	kept := o.awaitSubject(condition.ConflictImage)
	o.expect(condition.ConflictImage, kept)
	o.remedy(condition.ConflictImage, kept, looking("image list --conflicts", "copy what you need", func() {
		copyImage(east, kept, west, "vms/a/disk.saved")
		o.followAdvice(condition.ConflictImage, kept, "image remove")
	}))
}

// awaitSubject returns the subject of a condition, for one that the test cannot know in advance.
func (o *observer) awaitSubject(name condition.Name) (subject string) {
	o.t.Helper()
	o.await("status shows "+string(name), func() error {
		status, err := harness.Try[struct{ Attention []overview.Attention }](o.at, "status")
		if i := slices.IndexFunc(status.Attention, func(a overview.Attention) bool { return a.Condition == name }); i >= 0 {
			subject = status.Attention[i].What
		}
		return errors.Join(err, harness.Unless(subject != "", "%+v", status.Attention))
	})
	return subject
}

// offersFirst returns an error unless the first choice for a split brain has some words, wherever a site offers one.
func offersFirst(s *harness.Site, words string) error {
	choice := regexp.MustCompile(`mirror resync --keep \w+|failback`)
	page, err := httpText(s.HTTP, "/")
	for view, text := range map[string]string{
		"status": s.Run("status").Stdout, "JSON": s.Run("status", "-o", "json").Stdout, "mirror status": s.Run("mirror", "status").Stdout,
		"events": s.Run("events", "--stream", "LIFECYCLE").Stdout, "dashboard": page,
	} {
		first := choice.FindString(text)
		err = errors.Join(err, harness.Unless(harness.Contains(first, words) || first == "failback", "%s: %s", view, text))
	}
	return err
}

// Two sites have unrelated directories of one name, so that `mirror add` would be refused.
func TestConditionOfANamesake(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	east, west := harness.Pair(t)
	o := observe(t, east)
	createWritten(east, "vms/a/disk")
	west.Must("dir", "create", "vms/a")
	o.expect(condition.ReplicaMissing, "pool vms")
	o.remedy(condition.ReplicaMissing, "pool vms", looking("mirror status", "remove the old one", func() {
		west.Must("dir", "remove", "vms/a")
		o.followAdvice(condition.ReplicaMissing, "pool vms", "mirror add")
	}))
}

func TestConditionOfAnEndedReplica(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	east, west := harness.Pair(t)
	harness.FollowAll(t, east, west, "vms/a")
	east.Put("vms/a/disk", 0, []byte("kept"))
	harness.AwaitLevel(t, east, west, "vms/a")
	o := observe(t, west)
	west.Must("mirror", "set", "vms/a", "--delay", "1h")
	west.Revoked = []string{string(east.DirectoryID("vms/a"))}
	east.MustUnused("image", "remove", "vms/a/disk")
	east.Must("dir", "remove", "vms/a")
	o.expect(condition.ReplicaEnded, "vms/a")
	o.remedy(condition.ReplicaEnded, "vms/a", looking("mirror status", "keep the copy", func() { west.Must("mirror", "keep", "vms/a") }))
}

func TestConditionOfAReplacedPrimary(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	east, west := harness.Pair(t)
	harness.FollowAll(t, east, west, "vms/a")
	west.Must("mirror", "pause", "vms/a")
	east.Put("vms/a/disk", 0, []byte("east"))
	east.Kill()
	west.Must("failover", "--force", "vms")
	west.Put("vms/a/disk", 0, []byte("west"))
	east.Start()
	observers := []*observer{observe(t, east), observe(t, west)}
	for _, o := range observers {
		o.expect(condition.PrimaryReplaced, "vms/a")
	}
	if advice, err := observers[1].adviceFor(condition.PrimaryReplaced, "vms/a"); !harness.Contains(advice, east.URL()+" failback") {
		t.Errorf("west advises %q (%v)", advice, err)
	}
	observers[0].shell = fmt.Sprintf("export XDG_CONFIG_HOME=%s && tidemark context add west --nats-url %s && ", t.TempDir(), west.URL())
	observers[0].remedy(condition.PrimaryReplaced, "vms/a", pasting("failback"))
	for _, o := range observers {
		o.expectEnded(condition.PrimaryReplaced, "vms/a")
		if found := o.at.Lifecycle(string(events.Diverged)); len(found) > 0 {
			t.Errorf("site %s has reported a split brain: %v", o.at.Name, found)
		}
	}
	east.ExpectPrefix("vms/a/disk", "west")
	east.Put("vms/a/disk", 0, []byte("back"))
}
