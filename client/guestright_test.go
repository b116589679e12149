package client_test

import (
	"testing"

	"tidemark/internal/gateway"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

func TestRightOutlastsABrokenConnection(t *testing.T) {
	tier.Medium(t)
	sitetest.SetTimeouts(t, soonAway)
	t.Parallel()
	s := withImage(t)
	h := s.host("h", gateway.Config{Writeback: true})
	h.connect().put(0, 'a').drop()
	s.wantMode("h", "write")
	h.restart()
	h.connect().want("a").disconnect()
	s.wantRefused("b open n", "busy", "client hand-over")
	guest := h.connect().put(1, 'b')
	s.wantMode("h", "lease")
	guest.put(2, 'c').disconnect()
	s.wantMode("h", "closed")

	h.connect().put(3, 'd').drop()
	s.clearImage()
	h.awaitLeft()
	s.want("n:abcd")
}

func TestReaderDoesNotKeepTheRightOfAWriterThatHasLeft(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	h := s.host("h", gateway.Config{Writeback: true})
	backup := h.connect()
	h.connect().put(0, 'a').disconnect()
	s.play("b write n 1 b; b close n")
	h.connect().put(2, 'c').put(3, 'd')
	backup.want("abcd")
}

// firstWriters are the two ways in which a guest reaches the image.
func firstWriters(t *testing.T, test func(t *testing.T, s *site, first session)) {
	t.Helper()
	t.Parallel()
	for name, connect := range map[string]func(*site) session{
		"at a gateway": func(s *site) session { return s.host("first", gateway.Config{Writeback: true}).connect() },
		"at the node":  func(s *site) session { return s.connect(s.owner.Exports(), "n") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := withImage(t)
			test(t, s, connect(s).put(0, 'a'))
		})
	}
}

func TestSecondWriterWaitsWhileTheFirstIsIdleAndFlushed(t *testing.T) {
	sitetest.SetTimeouts(t, soonAway)
	tier.Medium(t)
	firstWriters(t, func(t *testing.T, s *site, first session) {
		t.Helper()
		must(t, <-first.begin(0, 'x', false))
		second := s.host("second", gateway.Config{}).connect()
		s.wantError("beside unflushed writes", <-second.begin(1, 'y', true), "busy")
		first.put(0, 'a')
		written := second.begin(1, 'b', true)
		s.wantRefused("c open n", "busy") // a program comes later, and gives up
		first.disconnect()
		must(t, <-written)
		s.want("n:ab")
	})
}

func TestHandOverFailsTheFirstWriterOnceAnotherHasWritten(t *testing.T) {
	for name, use := range map[string]func(session){
		"read":  func(c session) { c.wantEIO() },
		"write": func(c session) { c.site.wantError("its write", <-c.begin(6, 'x', true), "version_mismatch") },
	} {
		t.Run(name, func(t *testing.T) {
			firstWriters(t, func(t *testing.T, s *site, first session) {
				t.Helper()
				if from, again := s.handOver(), s.handOver(); from == "" || again != "" {
					t.Errorf("handed over from %q, then from %q", from, again)
				}
				must(t, <-first.begin(1, 'b', false)) // no other client has written
				first.want("ab")
				s.handOver()
				s.host("second", gateway.Config{}).connect().put(2, 'c')
				use(first)
				s.want("n:abc")
			})
		})
	}
}
