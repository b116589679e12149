package history

import (
	"math"
	"slices"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/store"
)

const (
	mebibyte, gibibyte = 1 << 20, 1 << 30
	day                = 24 * time.Hour
	// entryBytes is about what the journal takes for setting or dropping restore points.
	entryBytes = 40
)

func entry(n int) events.Position { return events.At(1, uint32(n)) }

// ago is a restore point by how much has passed, and was written, since.
type ago struct {
	time  time.Duration
	bytes uint64
}

// retained returns a history with restore points, oldest first, at the entries 1, 2 and so on.
func retained(keep time.Duration, room uint64, points ...ago) retention {
	r := retention{
		keep: events.HistoryConfigured{Keep: keep, KeepBytes: room}, spare: math.MaxUint64,
		head: events.Mark{Position: entry(len(points)), Bytes: 1 << 50}, now: events.Instant(1000 * day),
	}
	for i, p := range points {
		r.points = append(r.points, &store.RestorePoint{Position: entry(i + 1), Time: r.now - events.Instant(p.time), Bytes: r.head.Bytes - p.bytes})
	}
	r.ranSince = r.byWallClock
	return r
}

// byWallClock is the count of a copy that has always run, under a right clock.
func (r retention) byWallClock(at events.Position) time.Duration {
	return r.now.Sub(r.points[slices.IndexFunc(r.points, func(p *store.RestorePoint) bool { return p.Position == at })].Time)
}

func TestWrongClockNeitherDropsNorDelaysRestorePoints(t *testing.T) {
	t.Parallel()
	for _, offset := range []time.Duration{365 * day, -365 * day} {
		r := retained(day, 0, ago{3 * day, 9000}, ago{2 * day, 7000}, ago{2 * time.Hour, 5000})
		r.now += events.Instant(offset)
		if drop := r.obsolete(); !slices.Equal(drop, []events.Position{entry(1)}) || !r.pointDue() {
			t.Errorf("off by %v: %v go, and due is %v", offset, drop, r.pointDue())
		}
	}
}

func (r retention) but(change func(*retention)) retention {
	change(&r)
	return r
}

func follower(start int) func(*retention) {
	return func(r *retention) { r.followers = []events.Position{entry(start)} }
}

func TestRestorePointIsDue(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		retention
		want bool
	}{
		"no history":                     {retained(0, 0), false},
		"a replica begins behind them":   {retained(day, 0, ago{}).but(follower(1)), true},
		"a replica has one":              {retained(day, 0, ago{}, ago{}).but(follower(1)), false},
		"a replica of another history":   {retained(day, 0, ago{}).but(follower(9)), false},
		"a history begins":               {retained(day, 0), true},
		"idle for long":                  {retained(day, 0, ago{30 * day, bookkeepingBytes}), false},
		"a little, lately":               {retained(day, 0, ago{time.Hour, 4096}), false},
		"a little, a part of the age":    {retained(day, 0, ago{day / pointParts, 4096}), true},
		"a second of replay":             {retained(day, 0, ago{pointIntervalMin, pointBytes}), true},
		"the same, in a young layer":     {retained(day, 0, ago{time.Second, pointBytes}), false},
		"a part of the room, at once":    {retained(day, 160*mebibyte, ago{0, 10 * mebibyte}), true},
		"a part of a disk that is full":  {retained(day, 0, ago{0, 4096}).but(func(r *retention) { r.spare = 0 }), false},
		"the journal begins behind them": {retained(day, 0, ago{}).but(func(r *retention) { r.begins = entry(1) }), true},
	} {
		if got := c.pointDue(); got != c.want {
			t.Errorf("%s: due is %v", name, got)
		}
	}
}

// A removal takes next to nothing of the journal, and on a full disk no write follows it.
func TestWhatWasRemovedDoesNotStayForWantOfWrites(t *testing.T) {
	t.Parallel()
	removed := func(room uint64, age time.Duration) retention {
		return retained(day, room, ago{age, entryBytes}).but(func(r *retention) { r.retainsGarbage, r.layers = true, gibibyte })
	}
	for name, c := range map[string]struct {
		retention
		want bool
	}{
		"lately":            {removed(0, time.Minute), false},
		"a part of the age": {removed(0, day/pointParts), true},
		"beyond the room":   {removed(16*mebibyte, pointIntervalMin), true},
		"on a full disk":    {removed(0, pointIntervalMin).but(func(r *retention) { r.spare = 0 }), true},
	} {
		if got := c.pointDue(); got != c.want {
			t.Errorf("%s: due is %v", name, got)
		}
	}
}

func TestSpentRestorePoints(t *testing.T) {
	t.Parallel()
	dense := []ago{{4 * time.Hour, 1020}, {4 * time.Hour, 1010}, {4 * time.Hour, 1000}, {time.Hour, 10}}
	for name, c := range map[string]struct {
		retention
		want []int
	}{
		"none":                          {retained(day, 0), nil},
		"no history any more":           {retained(0, 0, ago{time.Hour, 9}, ago{}), []int{1, 2}},
		"the one that the age needs":    {retained(day, 0, ago{3 * day, 900}, ago{2 * day, 500}, ago{time.Hour, 9}), []int{1}},
		"the last, however old":         {retained(day, 0, ago{9 * day, 900}, ago{8 * day, 0}), []int{1}},
		"between close ones":            {retained(day, 0, dense...), []int{2}},
		"not where a restore has ended": {retained(day, 0, dense...).but(func(r *retention) { r.points[1].Restored = true }), nil},
		"not a replica's first":         {retained(day, 0, dense...).but(follower(1)), nil},
		"one before a replica's first":  {retained(day, 0, dense...).but(follower(2)), []int{2}},
		"not a promoted copy's first":   {retained(day, 0, dense...).but(func(r *retention) { r.begins = entry(1) }), nil},
		"not the first that is whole":   {retained(day, 0, dense...).but(func(r *retention) { r.points[0].Partial = true }), nil},
		"not between times far apart":   {retained(day, 0, ago{20 * time.Hour, 1020}, ago{15 * time.Hour, 1010}, ago{10 * time.Hour, 1000}), nil},
		"as many as the room needs":     {retained(day, 100, ago{4, 200}, ago{3, 150}, ago{2, 90}, ago{1, 10}), []int{1, 2}},
		"layers take room":              {retained(day, 100, ago{2, 60}, ago{1, 30}).but(func(r *retention) { r.layers = 60 }), []int{1}},
		"for a full disk":               {retained(day, 0, ago{2, 60}, ago{1, 30}).but(func(r *retention) { r.spare = 0 }), []int{1}},
		"not the last for room":         {retained(day, 100, ago{2, 900}, ago{1, 800}), []int{1}},
	} {
		var got []int
		for _, position := range c.obsolete() {
			got = append(got, int(position.Entry()))
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: %v go, want %v", name, got, c.want)
		}
	}
}

func TestHistoryReachesItsOldestUsablePoint(t *testing.T) {
	t.Parallel()
	r := retained(day, 0, ago{3, 300}, ago{2, 200}, ago{1, 100})
	r.begins, r.points[1].Partial, r.layers = entry(1), true, 7
	if r.oldestUsable() != r.points[2] || r.bytes() != 107 {
		t.Errorf("it reaches %+v with %d bytes", r.oldestUsable(), r.bytes())
	}
}

func TestMarksAreNotRetentionsToDrop(t *testing.T) {
	t.Parallel()
	r := retained(0, 0, ago{9 * day, 900}, ago{8 * day, 800})
	r.points[0].Name = "before-upgrade"
	r.points = unnamed(r.points)
	if drop := r.obsolete(); !slices.Equal(drop, []events.Position{entry(2)}) {
		t.Errorf("%v go", drop)
	}
}

// pass lets time go by in which bytes are written, and does what [Manager.Check] does. It returns how many entries that logs.
func (r *retention) pass(d time.Duration, bytes uint64) (logged int) {
	r.now += events.Instant(d)
	r.head.Bytes += bytes
	r.ranSince = r.byWallClock
	log := func() {
		r.head.Position, r.head.Bytes, logged = r.head.Position+1, r.head.Bytes+entryBytes, logged+1
	}
	drop, due := r.obsolete(), r.pointDue()
	if len(drop) > 0 {
		r.points = slices.DeleteFunc(r.points, func(p *store.RestorePoint) bool { return slices.Contains(drop, p.Position) })
		log()
	}
	if due {
		log()
		r.points = append(r.points, &store.RestorePoint{Position: r.head.Position, Time: r.now, Bytes: r.head.Bytes})
	}
	return logged
}

// TestHistoryOverDays writes at several rates for longer than the history is kept. It reaches back as far as it is
// to and little further, the number of its restore points is logarithmic, and the replay to any position is a
// second's worth or a small part of what was written since.
func TestHistoryOverDays(t *testing.T) {
	t.Parallel()
	const keep, look = 2 * day, time.Minute
	for _, each := range []uint64{100, 80 * mebibyte, 10 * gibibyte} {
		r, most := retained(keep, 0), 0
		for passed := time.Duration(0); passed < keep*3/2; passed += look {
			r.pass(look, each)
			most = max(most, len(r.points))
			if reach := r.now.Sub(r.oldestUsable().Time); reach < min(passed, keep) || reach > keep+keep/thinning+look {
				t.Fatalf("%d bytes a look: after %v it reaches back %v", each, passed, reach)
			}
			for i, p := range r.points[1:] {
				if replay := p.Bytes - r.points[i].Bytes; replay > max(pointBytes+each+2*entryBytes, r.bytesSince(p)/thinning) {
					t.Fatalf("%d bytes a look: %d are replayed to reach what lies %d back", each, replay, r.bytesSince(p))
				}
			}
		}
		doublings := math.Log2(max(float64(r.bytes())/float64(max(each, pointBytes)), 1))
		if bound := 2*pointParts + int(thinning*doublings); most > bound {
			t.Errorf("%d bytes a look: %d restore points for %d bytes, want at most %d", each, most, r.bytes(), bound)
		}
		t.Logf("%d bytes a look: at most %d restore points for %d MiB", each, most, r.bytes()/mebibyte)
	}
}

// TestHistoryInItsRoom: one alarm comes before the first moment goes, and lasts; the history keeps most of its room.
func TestHistoryInItsRoom(t *testing.T) {
	t.Parallel()
	for _, room := range []uint64{16 * mebibyte, gibibyte, 1000 * gibibyte} {
		r, alarmed, lost := retained(1000*day, room), false, false
		for range 2000 {
			was := alarmed
			r.pass(time.Second, room/200)
			lost = lost || r.points[0].Position != entry(1)
			if alarmed = r.alarmOn(was); lost && !was || was && !alarmed {
				t.Fatalf("room %d: moments are lost: %v; the alarm was %v and is %v", room, lost, was, alarmed)
			}
			if r.bytes() > room+room/200 || lost && r.bytes() < room-room/thinning-room/100 {
				t.Fatalf("room %d: it takes %d", room, r.bytes())
			}
		}
		r.keep.KeepBytes *= 3
		if !lost || r.alarmOn(true) {
			t.Errorf("room %d: moments were lost: %v; the alarm outlasts more room: %v", room, lost, r.alarmOn(true))
		}
	}
}

// TestIdleHistoryComesToRest: dropping restore points takes entries, which must not make for further points for ever.
func TestIdleHistoryComesToRest(t *testing.T) {
	t.Parallel()
	r := retained(day, 0)
	for range 1000 {
		r.pass(time.Minute, 100*mebibyte)
	}
	for range 4 * 24 * 60 {
		r.pass(time.Minute, 0)
	}
	logged := 0
	for range 4 * 24 {
		logged += r.pass(time.Hour, 0)
	}
	if logged > 0 || len(r.points) != 1 {
		t.Errorf("%d entries were logged, and there are %d restore points", logged, len(r.points))
	}
}
