package harness

import (
	"testing"
	"time"
)

// Fleet is several sites that share pool vms.
type Fleet struct {
	T     *testing.T
	Sites []*Site
	// Wires are the links: over wires[{a, b}] site a reaches the NATS of site b.
	Wires map[[2]int]*Link
}

// EveryPair makes each of n sites a peer of every other.
func EveryPair(n int) (pairs [][2]int) {
	for a := range n {
		for b := a + 1; b < n; b++ {
			pairs = append(pairs, [2]int{a, b})
		}
	}
	return pairs
}

// NewFleet starts sites, of which pairs are peers. A site has one address for all its
// peers, so it is started again under the address of another link before each of them
// joins.
func NewFleet(t *testing.T, names []string, pairs [][2]int) *Fleet {
	t.Helper()
	f := &Fleet{T: t, Wires: map[[2]int]*Link{}}
	for _, name := range names {
		f.Sites = append(f.Sites, NewSite(t, name))
	}
	for _, pair := range pairs {
		a, b := pair[0], pair[1]
		f.Wires[[2]int{a, b}] = NewLink(t, f.Sites[b].NATS, 0)
		f.Wires[[2]int{b, a}] = NewLink(t, f.Sites[a].NATS, 0)
		f.Wires[[2]int{a, b}].reserve(f.Sites[a].Name)
		f.Wires[[2]int{b, a}].reserve(f.Sites[b].Name)
		f.reachableFrom(b, a)
		f.reachableFrom(a, b)
		f.Sites[a].AwaitReady(t)
		f.Sites[b].AwaitReady(t)
		Peers(t, "vms", f.Sites[a], f.Sites[b])
	}
	return f
}

// reachableFrom starts a site, again if need be, under the address by which another one
// reaches it. It does not wait.
func (f *Fleet) reachableFrom(from, to int) {
	f.T.Helper()
	s := f.Sites[to]
	if s.Process != nil {
		s.Terminate()
	}
	s.Flags = []string{"--advertise", f.Wires[[2]int{from, to}].URL()}
	s.Launch()
}

// Around does something to all links of a site.
func (f *Fleet) Around(a int, act func(*Link)) {
	for ends, wire := range f.Wires {
		if ends[0] == a || ends[1] == a {
			act(wire)
		}
	}
}

// Running reports whether a site's process has not ended.
func (s *Site) Running() bool {
	select {
	case <-s.Ended:
		return false
	default:
		return true
	}
}

// StartAll starts every site that is down.
func (f *Fleet) StartAll() {
	f.T.Helper()
	for _, s := range f.Sites {
		if !s.Running() {
			s.Start()
		}
	}
}

// Stable returns a replica's position, once it has not moved for a moment: nothing more
// arrives there.
func (s *Site) Stable(dir string) MirrorState {
	s.T.Helper()
	var last MirrorState
	seen := 0
	Await(s.T, WaitTimeout, dir+" at "+s.Name+" stands still", func() error {
		m, err := s.MirrorNow(dir)
		if err != nil {
			return err
		}
		if m.Position != last.Position || m.Received != last.Received || m.Position != m.Received {
			seen = 0
		}
		last = m
		seen++
		return Unless(seen > 2, "it is %s at %v of %v", m.State, m.Position, m.Received)
	})
	return last
}

// LastTag returns the tag in force of a journal, and the position that it continues.
func (s *Site) LastTag(dir string) (tag uint32, continues Position) {
	s.T.Helper()
	tags := Query[[]struct {
		Tag         uint32   `json:"tag"`
		Predecessor Position `json:"predecessor"`
	}](s, "journal", "tags", dir)
	if len(tags) == 0 {
		s.T.Fatalf("%s: the journal of %s has no tag", s.Name, dir)
	}
	last := tags[len(tags)-1]
	return last.Tag, last.Predecessor
}

// AwaitFollowing waits until a follower has applied all that its source has now. It must
// never say that its history is another one.
func (f *Fleet) AwaitFollowing(source, follower int, dir string) {
	f.T.Helper()
	from, to := f.Sites[source], f.Sites[follower]
	began := time.Now()
	var end MirrorState
	Await(f.T, WaitTimeout, from.Name+" is primary", func() (err error) {
		end, err = from.MirrorNow(dir)
		if err != nil {
			return err
		}
		// One that is just being opened does not know yet how far it has come.
		return Unless(end.Role == "master" && end.Position != (Position{}), "it is %s at %v: %s", end.Role, end.Position, end.Error)
	})
	Await(f.T, WaitTimeout, to.Name+" is level with "+from.Name, func() error {
		m, err := to.MirrorNow(dir)
		if err != nil {
			return err
		}
		if m.State == "split_brain" || m.State == "disconnected" {
			f.T.Fatalf("%s is %s after %s, and its history has not diverged from that of %s: %s", to.Name, m.State, Seconds(began), from.Name, m.Error)
		}
		return Unless(m.State == "replaying" && !m.Position.Before(end.Position),
			"%s was at %v, %s is %s at %v: %s", from.Name, end.Position, to.Name, m.State, m.Position, m.Error)
	})
}
