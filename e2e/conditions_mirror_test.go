//go:build long

package e2e_test

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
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
	o.remedy(condition.CopySyncing, "site west", byHand("it goes on by itself", func() { wire.setRate(0) }))

	west.must("mirror", "set", "vms/a", "--target-rpo", "1s")
	awaitLevel(t, east, west, "vms/a")
	wire.setRate(slow)
	east.put("vms/a/disk", 0, incompressible(size))
	o.expect(condition.ReplicaLagging, "site west")
	o.remedy(condition.ReplicaLagging, "site west", byHand("check the link", func() { wire.setRate(0) }))

	east.must("journal", "disconnect", "vms/a", "--client", "west.west-1")
	o.expect(condition.ReplicaDisconnected, "site west")
	o.remedy(condition.ReplicaDisconnected, "site west", pasting("mirror resync --keep-refused"))
}

// A synchronous directory waits for its dead replica, goes on without it, and fills its journal for it.
func TestConditionsOfASynchronousDirectory(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.SiteAway, to.ReplicaSilence = 2*time.Second, 4*time.Second })
	east, west := pair(t, "--journal-max-bytes", "64MiB", "--journal-lag-bytes", "never")
	o := observe(t, east)
	east.createWritten("vms/prod/disk")
	west.must("mirror", "add", "vms/prod")
	east.must("mirror", "set", "vms/prod", "--synchronous")
	awaitSynchrony(east, "synchronous", "")

	west.kill()
	conn := east.dial("vms/prod/disk")
	defer hangUp(conn)
	answer := writeSafely(t.Context(), conn)
	o.expect(condition.SynchronousWaiting, "vms/prod")
	o.remedy(condition.SynchronousWaiting, "vms/prod", pasting("--when-away degrade"))
	o.expect(condition.SynchronousDegraded, "vms/prod")
	if err := <-answer; err != nil {
		t.Fatal(err)
	}

	content := incompressible(1 << 20)
	for range 58 { // just over nine tenths
		east.put("vms/prod/disk", 0, content)
	}
	o.expect(condition.JournalNearlyFull, "vms/prod")
	o.remedy(condition.SynchronousDegraded, "vms/prod", byHand("bring a replica back", func() {
		o.remedy(condition.JournalNearlyFull, "vms/prod", looking("journal status", "which client it waits for", func() { west.start() }))
	}))
}

// The peers have no directory, so no replica tells of the link.
func TestConditionsOfAPeer(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	sitetest.SetTimeouts(t, func(to *policy.Timeouts) { to.ContactLost, to.Hello = time.Second, time.Second })
	east, west, wire := linkedPair(t)
	atEast, atWest := observe(t, east), observe(t, west)
	east.createWritten("unmirrored/a/disk")
	wire.Cut()
	atWest.expect(condition.PeerUnreachable, "site east")
	atEast.expect(condition.PeerUnreachable, "site west")
	atEast.remedy(condition.PeerUnreachable, "site west", byHand("the network between the sites", func() { wire.Heal() }))
	atWest.expectEnded(condition.PeerUnreachable, "site east")

	west.must("mirror", "peer", "remove", "vms", "east")
	atEast.expect(condition.MirroringEnded, "pool vms")
	atEast.remedy(condition.MirroringEnded, "pool vms", pasting("peer remove"))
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
	for _, at := range []*site{east, west} {
		await(t, waitTimeout, "every view at "+at.name+" first offers to keep west", func() error { return at.offersFirst("--keep west") })
	}
	o.remedy(condition.SplitBrain, "vms/a", pasting("at east # keeps the history of west"))

	kept := o.awaitSubject(condition.ConflictImage)
	o.expect(condition.ConflictImage, kept)
	o.remedy(condition.ConflictImage, kept, looking("image list --conflicts", "copy what you need", func() {
		east.copyImage(kept, west, "vms/a/disk.saved")
		o.followAdvice(condition.ConflictImage, kept, "image remove")
	}))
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

// offersFirst returns an error unless the first choice for a split brain has some words, wherever a site offers one.
func (s *site) offersFirst(words string) error {
	choice := regexp.MustCompile(`mirror resync --keep \w+|failback`)
	page, err := httpText(s.http, "/")
	for view, text := range map[string]string{
		"status": s.run("status").stdout, "JSON": s.run("status", "-o", "json").stdout, "mirror status": s.run("mirror", "status").stdout,
		"events": s.run("events", "--stream", "LIFECYCLE").stdout, "dashboard": page,
	} {
		first := choice.FindString(text)
		err = errors.Join(err, unless(contains(first, words) || first == "failback", "%s: %s", view, text))
	}
	return err
}

// Two sites have unrelated directories of one name, so that `mirror add` would be refused.
func TestConditionOfANamesake(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	east, west := pair(t)
	o := observe(t, east)
	east.createWritten("vms/a/disk")
	west.must("dir", "create", "vms/a")
	o.expect(condition.ReplicaMissing, "pool vms")
	o.remedy(condition.ReplicaMissing, "pool vms", looking("mirror available", "remove the old one", func() {
		west.must("dir", "remove", "vms/a")
		o.followAdvice(condition.ReplicaMissing, "pool vms", "mirror add")
	}))
}

func TestConditionOfAnEndedReplica(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	east, west := pair(t)
	followAll(t, east, west, "vms/a")
	east.put("vms/a/disk", 0, []byte("kept"))
	awaitLevel(t, east, west, "vms/a")
	o := observe(t, west)
	west.must("mirror", "set", "vms/a", "--delay", "1h")
	west.revoked = []string{string(east.directoryID("vms/a"))}
	east.mustUnused("image", "remove", "vms/a/disk")
	east.must("dir", "remove", "vms/a")
	o.expect(condition.ReplicaEnded, "vms/a")
	o.remedy(condition.ReplicaEnded, "vms/a", looking("mirror status", "keep the copy", func() { west.must("mirror", "keep", "vms/a") }))
}

func TestConditionOfAReplacedPrimary(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	east, west := pair(t)
	followAll(t, east, west, "vms/a")
	west.must("mirror", "pause", "vms/a")
	east.put("vms/a/disk", 0, []byte("east"))
	east.kill()
	west.must("failover", "--force", "vms")
	west.put("vms/a/disk", 0, []byte("west"))
	east.start()
	observers := []*observer{observe(t, east), observe(t, west)}
	for _, o := range observers {
		o.expect(condition.PrimaryReplaced, "vms/a")
	}
	if advice, err := observers[1].adviceFor(condition.PrimaryReplaced, "vms/a"); !contains(advice, east.url()+" failback") {
		t.Errorf("west advises %q (%v)", advice, err)
	}
	observers[0].shell = fmt.Sprintf("export XDG_CONFIG_HOME=%s && tidemark context add west --nats-url %s && ", t.TempDir(), west.url())
	observers[0].remedy(condition.PrimaryReplaced, "vms/a", pasting("failback"))
	for _, o := range observers {
		o.expectEnded(condition.PrimaryReplaced, "vms/a")
		if found := o.at.lifecycle(string(events.Diverged)); len(found) > 0 {
			t.Errorf("site %s has reported a split brain: %v", o.at.name, found)
		}
	}
	east.expectPrefix("vms/a/disk", "west")
	east.put("vms/a/disk", 0, []byte("back"))
}
