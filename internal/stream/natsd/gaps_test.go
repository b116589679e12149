package natsd

import (
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"tidemark/internal/stream/natsd/jsfile"
)

// stampedSite is three voters without servers, and a clock.
type stampedSite struct {
	n1, n2, n3 *voter
	now        time.Time
}

func newStampedSite(t *testing.T) *stampedSite {
	t.Helper()
	node := func(name string) *voter {
		cluster := &Cluster{Name: "east", ExternalStamp: filepath.Join(t.TempDir(), "stamp")}
		v := &voter{cfg: Config{Name: name, Dir: t.TempDir(), Cluster: cluster, Log: slog.New(slog.DiscardHandler)}}
		v.beginEmpty()
		return v
	}
	s := &stampedSite{node("n1"), node("n2"), node("n3"), time.Now()}
	s.run(s.n1, s.n2, s.n3)
	return s
}

// meet lets the first voter call the roll.
func meet(voters ...*voter) (all roll) {
	for _, other := range voters {
		voters[0].hear(other.report().Seen)
		voters[0].hearGaps(other.report())
	}
	for _, v := range voters {
		all = append(all, v.report())
	}
	return all
}

// run lets some voters stamp their stores until each knows of the others.
func (s *stampedSite) run(voters ...*voter) {
	for range 3 {
		s.now = s.now.Add(rollInterval)
		for _, v := range voters {
			var members []string
			for _, other := range []*voter{s.n1, s.n2, s.n3} {
				if other != v {
					members = append(members, jsfile.PeerID(other.cfg.Name))
				}
			}
			v.advance(meet(append([]*voter{v}, voters...)...)[1:], members, s.now)
		}
	}
}

func (s *stampedSite) restart(v *voter) {
	s.now = s.now.Add(time.Second)
	v.status = storeStatus{stampRecord: v.status.stampRecord, Unproven: true}
}

// goBackWithoutN2 lets n3 continue with an earlier state of n1.
func (s *stampedSite) goBackWithoutN2(withMemory bool) {
	saved := s.n1.status
	s.run(s.n1, s.n2)
	s.n1.status = saved
	if !withMemory {
		s.restart(s.n1)
	}
	s.run(s.n1, s.n3)
}

func doubtOfFirst(voters ...*voter) doubt {
	all := meet(voters...)
	d, _ := all.doubt(all[0])
	return d
}

func TestAbsentMemberLearnsThatTheSiteWentBack(t *testing.T) {
	for name, meanwhile := range map[string]func(*stampedSite){
		"n1 was restored":                 func(s *stampedSite) { s.goBackWithoutN2(false) },
		"n1 was reverted with its memory": func(s *stampedSite) { s.goBackWithoutN2(true) },
		"n1 has restarted often since": func(s *stampedSite) {
			s.goBackWithoutN2(false)
			for range 2 * gapsMax {
				s.restart(s.n1)
				s.run(s.n1, s.n3)
			}
		},
		"n1 has rejoined with an empty folder": func(s *stampedSite) {
			s.goBackWithoutN2(false)
			s.n1.beginEmpty()
			s.run(s.n1, s.n3)
		},
	} {
		s := newStampedSite(t)
		meanwhile(s)
		left := s.n2.status
		for _, first := range []*voter{s.n1, s.n3} {
			s.n2.status = left
			if d := doubtOfFirst(s.n2, first); d != diverged || meet(first, s.n2).shareHistory() {
				t.Errorf("%s, and %s answers first: the doubt is %q", name, first.cfg.Name, d)
			}
		}
	}
}

func TestAbsentMemberIsNotDoubtedAfterManyRestarts(t *testing.T) {
	s := newStampedSite(t)
	for _, present := range [][]*voter{{s.n1, s.n2, s.n3}, {s.n1, s.n3}} {
		for range 2 * gapsMax {
			s.restart(s.n1)
			if !meet(present...).shareHistory() {
				t.Fatalf("%+v", meet(present...))
			}
			s.run(present...)
		}
	}
	if all := meet(s.n2, s.n1, s.n3); !all.shareHistory() || len(s.n1.status.Gaps) != gapsMax {
		t.Fatalf("%+v", all)
	}
	s.run(s.n1, s.n2, s.n3)
	if left := meet(s.n1, s.n2, s.n3).gapsOf("n1"); len(left) > 0 {
		t.Errorf("all members have passed %v", left)
	}
}

func TestMemberFindsThatItWasRevertedWithItsMemory(t *testing.T) {
	s := newStampedSite(t)
	saved := s.n1.status
	s.run(s.n1, s.n2, s.n3)
	s.n1.status = saved
	if d := doubtOfFirst(s.n1, s.n3); d != older {
		t.Errorf("the doubt is %q", d)
	}
}

func TestCopyFromJustBeforeAStopIsOlder(t *testing.T) {
	s := newStampedSite(t)
	saved := s.n1.status.stampRecord
	s.n1.stampAtStop()
	for record, want := range map[*stampRecord]doubt{&saved: older, new(must(readStamp(s.n1.cfg))(t)): noDoubt} {
		s.n1.status = storeStatus{stampRecord: *record, Unproven: true, External: readExternalStamp(s.n1.cfg).Stamp}
		if d := doubtOfFirst(s.n1, s.n3); d != want {
			t.Errorf("the doubt is %q, not %q", d, want)
		}
	}
}
