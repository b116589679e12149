package replayer

import (
	"bytes"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/services/replayer/internal/follow"
)

// limit sets the rate of west, in bytes per second.
func (l *linked) limit(t *testing.T, perSecond uint64) {
	t.Helper()
	if _, err := l.west.at.Bus.Publish(t.Context(), events.StreamDirectories,
		&events.DirectoryConfigured{Directory: westID, Pool: "vms", SyncRate: perSecond}); err != nil {
		t.Fatal(err)
	}
}

// objectsAhead and journalAhead are how many bytes may come over a link beyond its rate at
// once: what fills the bucket, and what is asked for before the rate is looked at. Of a journal that
// is all that is under way over a fast link until the source hears that it is too much.
const (
	objectsAhead = follow.RateBurst + 1<<20
	journalAhead = follow.RateBurst + 16<<20 + 1<<20
)

// flow is what comes over a link since a moment.
type flow struct {
	link  *sitetest.Link
	began time.Time
	had   int64
}

func (l *linked) flow() flow { return flow{l.link, time.Now(), l.link.Received()} }

// beyond returns how many bytes more came than a rate allows. A slow machine makes it less.
func (f flow) beyond(perSecond float64) float64 {
	came := float64(f.link.Received() - f.had)
	return came - perSecond*time.Since(f.began).Seconds()
}

// mustHold fails the test if more comes than a rate allows, within a time from now.
func (l *linked) mustHold(t *testing.T, during time.Duration, perSecond, ahead float64) {
	t.Helper()
	f := l.flow()
	sitetest.Eventually(t, "the time is over", func() bool {
		if got := f.beyond(perSecond); got > ahead {
			t.Fatalf("%.1f MiB come beyond %.1f MiB/s", got/(1<<20), perSecond/(1<<20))
		}
		return time.Since(f.began) > during
	})
}

// A limit that is changed live holds within a second, for objects and for the journal, whose
// backlog grows meanwhile.
func TestRateFollowsItsSetting(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const size = 48 << 20
	l := newLinked(t)
	must(l.east, api.ImageCreate, api.ImageCreateRequest{Image: "large", Size: size})
	for off := range uint64(12) {
		l.east.write("large", noise(4<<20), off<<22)
	}
	progress := func() *rpc.Progress { return must(l.west, api.DirectoryStatus, api.Nothing{}).Progress }
	const slowly = 256 << 10 // takes minutes: a busy machine has the time for all of this
	l.limit(t, slowly)
	l.west.follow()
	sitetest.Eventually(t, "objects are copied", func() bool {
		p := progress()
		return p != nil && p.Bytes > 1<<20
	})
	l.mustHold(t, 3*time.Second, slowly, objectsAhead)
	p := progress()
	if p == nil || p.BytesTotal < size || p.Rate <= 0 || p.Rate > 3<<20 || p.SecondsLeft < 10 {
		t.Errorf("progress %+v", p)
	}

	raised := l.flow()
	l.limit(t, 4<<20)
	sitetest.Eventually(t, "more comes than the former rate allows", func() bool {
		if progress() == nil {
			t.Fatal("all was copied at the former rate")
		}
		return raised.beyond(slowly) > objectsAhead
	})
	l.mustHold(t, time.Second, 4<<20, objectsAhead)
	l.limit(t, 0)
	l.west.sameAs(l.east)

	l.limit(t, 1<<20)
	l.west.keepsTo(1 << 20)
	backlog := l.flow()
	const written = 10
	for off := range uint64(written) {
		l.east.write("large", noise(4<<20), off<<22)
	}
	l.mustHold(t, 4*time.Second, 1<<20, journalAhead)
	lagBytes := l.west.lag().Bytes
	if least := written<<22 - follow.RateBurst - (1<<20)*time.Since(backlog.began).Seconds(); float64(lagBytes) < least {
		t.Errorf("%d bytes behind at a rate that was far too low, at least %.0f expected", lagBytes, least)
	}
	sitetest.Eventually(t, "the journal comes", func() bool {
		left := l.west.lag().Bytes
		return left == 0 || left < lagBytes // a slow machine has had the time to receive all
	})
	l.limit(t, 0)
	l.west.sameAs(l.east)
}

// keepsTo waits until a site's rate is what its settings have.
func (p *party) keepsTo(perSecond float64) {
	p.t.Helper()
	rate := p.follower.followers.Get(p.id).RateLimiter
	sitetest.Eventually(p.t, "the rate is followed", func() bool { return rate.Limit() == perSecond })
}

// The limit of a verification is that of all objects that are compared at a time.
func TestVerificationKeepsToItsLimit(t *testing.T) {
	t.Parallel()
	const objectSize, least = 64 << 10, 500 * time.Millisecond
	const size = 8 * objectSize
	east, west := newPair(t)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: size, ObjectSize: objectSize})
	east.write("disk0", bytes.Repeat([]byte{1}, size), 0)
	west.follow()
	west.sameAs(east)
	rate := float64(size) / least.Seconds()
	west.limit(uint64(rate))
	west.keepsTo(rate)
	if v := west.sound(nil); v.Seconds < least.Seconds() { // a busy machine only takes longer
		t.Errorf("%d bytes in %.3f s, at %.0f a second", v.Bytes, v.Seconds, rate)
	}
}
