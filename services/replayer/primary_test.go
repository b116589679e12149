package replayer

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// The loss of a forced promotion is the difference between the last head and the received messages. It is known after a
// restart too, when the source is gone. A copy that never got a head reports it as unknown.
func TestWhatAForcedPromotionLoses(t *testing.T) {
	t.Parallel()
	o := newOrigin(t)
	o.create("disk0", 4<<20)
	o.random(20)
	o.settle()
	s, at, stop := west(t, sitetest.Folder(t), o)
	ahead := func() *api.Ahead {
		t.Helper()
		status, err := s.followers.Get(westID).Status.Query(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return status.Ahead
	}
	sitetest.Eventually(t, "west is level, and knows it", func() bool {
		a := ahead()
		return s.level(o.mark())() && a != nil && a.Known && *a == api.Ahead{Site: "east", LastSeen: a.LastSeen, Known: true, Measured: true}
	})

	head := o.mark()
	head.Position += 7
	head.Entries += 7
	head.Bytes += 7000
	head.Time += events.Instant(3 * time.Second)
	o.feed.Head(&events.HeadAdvanced{Directory: eastID, Logged: head, Safe: o.mark()}, o.seq)
	sitetest.Eventually(t, "a head is heard whose entries never come", func() bool { return ahead().Entries == 7 })
	was := ahead()
	if was.Bytes != 7000 || was.Seconds < 2.9 || was.Seconds > 60 || !was.Known || time.Since(was.LastSeen.Time()) > time.Minute {
		t.Errorf("%+v", was)
	}
	stop()
	o.site.Server.Stop()
	s, _ = startFollower(t, at)
	now := ahead()
	if now.Entries != 7 || now.Bytes != 7000 || now.Site != "east" || !now.Known || now.LastSeen < was.LastSeen {
		t.Errorf("after a restart %+v, before it %+v", now, was)
	}
}

func TestNothingHeardIsNothingKnown(t *testing.T) {
	t.Parallel()
	p := newParty(t, "west", westID)
	p.follow() // there is no peer
	if a := p.status().Ahead; a == nil || a.Known || a.Entries != 0 || a.LastSeen != 0 {
		t.Errorf("%+v", a)
	}
}
