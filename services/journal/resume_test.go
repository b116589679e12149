package journal

import (
	"bytes"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/fault"
	"tidemark/internal/lease"
	"tidemark/internal/nbd"
	"tidemark/internal/sitetest"
)

// leaseAnew ends the service's lease, as a revocation does, and gives it one that outlasts the test.
func leaseAnew(s *Service) {
	if old := s.lease.Load(); old != nil {
		old.End()
	}
	l := lease.New()
	l.Renewed(time.Now().Add(sitetest.Distant))
	s.Leased(l)
}

func TestSessionGoesOnOnlyIfNobodyElseWrote(t *testing.T) {
	t.Parallel()
	const image = "vms/prod/disk0"
	before, held, foreign := pattern(1, 4096), pattern(2, 4096), pattern(3, 4096)
	for name, c := range map[string]struct {
		abandoned bool
		writer    string // the node that writes meanwhile, as a suffix of this one's name
		want      []byte
	}{
		"nothing happened":      {want: held},
		"its client hung up":    {abandoned: true, want: before},
		"another node wrote":    {writer: "-other", want: foreign},
		"another process wrote": {want: foreign},
	} {
		t.Run(name, func(t *testing.T) {
			at := sitetest.Start(t, "east")
			s, _ := start(t, at)
			leaseAnew(s)
			d := acquire(t, s)
			create(t, d, "disk0", 1<<20)
			dev := open(t, s, image)
			write(t, dev, before, 0, false)
			leaseAnew(s)
			release(t, s, d, false)
			answers := []<-chan error{later(t, dev, pattern(4, 4096), 0, false), later(t, dev, held, 0, true)}
			if c.abandoned {
				dev.(nbd.Abandoner).Abandon()
			}
			if bytes.Equal(c.want, foreign) {
				other := *at
				other.Node.Name += c.writer
				rival, stop := start(t, &other)
				acquire(t, rival)
				write(t, open(t, rival, image), foreign, 0, true)
				stop()
			}
			acquire(t, s)
			goesOn := bytes.Equal(c.want, held)
			for _, err := range []error{<-answers[0], <-answers[1], dev.ReadAt(t.Context(), make([]byte, 1), 0)} {
				if goesOn && err != nil || !goesOn && fault.CodeOf(err) != fault.Fenced {
					t.Errorf("a request is answered with %v", err)
				}
			}
			if isClosed(dev.Ended()) == goesOn || !bytes.Equal(read(t, open(t, s, image), 0, 4096), c.want) {
				t.Errorf("wrong content, or wrongly ended (%t)", isClosed(dev.Ended()))
			}
		})
	}
}

func TestSessionDoesNotGoOnOverALostTail(t *testing.T) {
	t.Parallel()
	tags := []events.TagClaimed{
		{Mark: events.Mark{Position: events.At(1, 0)}},
		{Reason: events.TagOpened, Predecessor: events.Mark{Position: events.At(1, 5)}},
	}
	for logged, want := range map[uint32]bool{4: true, 5: true, 6: false} {
		if continues(tags, &tags[0], events.At(1, logged)) != want {
			t.Errorf("logged up to entry %d, the journal has 5: want %t", logged, want)
		}
	}
}
