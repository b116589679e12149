package failover

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// In these tests this site is east.
var pool = admin.Scope{Pool: "vms", Path: "/", Tree: true}

func copyIn(role events.Role, changes ...func(*side)) side {
	s := side{
		Role: role, State: overview.Mapped,
		status: api.Status{Role: role, Stream: "J", History: "h", Contents: &api.Contents{Images: 1}},
	}
	if role == events.Slave {
		s.status.State, s.status.Primary, s.status.Ahead = stateReplaying, "west", &api.Ahead{Known: true}
	}
	for _, change := range changes {
		change(&s)
	}
	return s
}

func primary(changes ...func(*side)) side { return copyIn(events.Master, changes...) }
func replica(changes ...func(*side)) side { return copyIn(events.Slave, changes...) }

func peerNamed(name string) *peer {
	return &peer{Site: name, Direction: events.ReceiveAndSend, client: &admin.Client{}, others: "nats://north:4222,"}
}

func split(after api.Written) func(*side) {
	return func(s *side) {
		s.status.Split = &api.Split{
			Ours:   api.SplitSide{Entries: 1, Bytes: 4096, Objects: 1},
			Theirs: api.SplitSide{Promoted: 5},
		}
		if after != "" {
			s.status.Split.PromotedOver = &api.PromotedOver{WrittenAfter: after}
		}
	}
}

func TestDecide(t *testing.T) {
	var (
		none                    side
		discard                 = Goal{Back: true, Discard: true}
		planned, forced, back   = Goal{}, Goal{Force: true}, Goal{Back: true}
		keepTheirs, keepOurs    = Goal{Back: true, Keep: "west"}, Goal{Back: true, Keep: "east"}
		before, after, unforced = split(api.WrittenNo), split(api.WrittenYes), split("")
	)
	wasReplaced := func(s *side) { s.status.Replaced, s.status.Split = &api.Replacement{Sides: s.status.Split}, nil }
	promotedLast := func(s *side) { s.status.Split.Ours.Promoted = 7 }
	earlier := func(s *side) { s.status.Split.PromotedOver.LastWrite, s.status.Split.PromotedOver.At = 4, 5 }
	comparedWith := func(site string, tag events.Tag) func(*side) {
		return func(s *side) {
			s.status.Split.Peer = site
			s.status.Split.Theirs.End = events.At(tag, 0)
		}
	}
	inTag := func(tag events.Tag) func(*side) { return func(s *side) { s.status.Tag = tag } }
	demoted := func(s *side) { s.status.Demoted, s.status.Primary = true, "" }
	emptied := func(s *side) { s.status.Contents.Images, s.status.Primary = 0, "" }
	fullLog := func(s *side) { s.fullLog = "full" }
	drill := func(s *side) { s.DrillSince = 1 }
	lagging := func(s *side) { s.status.Lag = api.Lag{Bytes: 1 << 30, Seconds: 60} }
	state := func(name string) func(*side) { return func(s *side) { s.status.State = name } }
	gateway := func(c api.ClientSummary) func(*side) {
		c.State = api.ClientConnected
		return func(s *side) { s.status.Contents.Gateways = []api.ClientSummary{c} }
	}
	refused := func(at api.RefusedSite) func(*side) {
		return func(s *side) {
			s.status.RefusedClients = []api.KnownClient{{Open: []api.OpenImage{{}}, RefusedSites: []api.RefusedSite{at}}}
		}
	}
	mismatched := func(s *side) { s.status.Mismatches = 1 }
	differsFrom := func(site string) func(*side) {
		return func(s *side) {
			s.status.Scrub = &api.ScrubStatus{Differences: []api.Difference{{Peer: site, Blocks: 1}}}
		}
	}
	silent := func(p *pair) { p.silent = "no answer" }
	removed := func(p *pair) { p.removal = &events.DirectoryEnd{Site: "west"} }
	for _, c := range []struct {
		name        string
		goal        Goal
		here, there side
		change      func(*pair)
		want        Step
	}{
		{"follows", planned, replica(), primary(), nil, Switch},
		{"lags", planned, replica(lagging), primary(), nil, Wait},
		{"verified, and differs", planned, replica(mismatched), primary(), nil, Blocked},
		{"differs, and lags", planned, replica(differsFrom("west"), lagging), primary(), nil, Blocked},
		{"only the primary knows that it differs", planned, replica(), primary(differsFrom("east")), nil, Blocked},
		{"a third site differs", planned, replica(), primary(differsFrom("north")), nil, Switch},
		{"differs, and the other site is demoted", planned, replica(differsFrom("west"), demoted, inTag(7)), replica(demoted), nil, Blocked},
		{"differs, and takes it back", planned, replica(differsFrom("west"), demoted), replica(), nil, Promote},
		{"differs, by force", forced, replica(differsFrom("west")), primary(), nil, Force},
		{"delayed", planned, replica(lagging), primary(), func(p *pair) { p.here.Delay = 60 }, Switch},
		{"paused", planned, replica(), primary(), func(p *pair) { p.here.Paused = true }, Blocked},
		{"paused since its demotion", planned, replica(demoted), primary(), func(p *pair) { p.here.Paused = true }, Blocked},
		{"only there, not open", planned, none, primary(), func(p *pair) { p.there.status = api.Status{} }, Unknown},
		{"follows a replaced site, no context", planned, replica(), primary(), func(p *pair) {
			p.peer.client, p.here.status.Successor = nil, &events.Successor{Site: "north", Replaced: true}
		}, Blocked},
		{"first sync", planned, replica(state(stateSyncing)), primary(), nil, Wait},
		{"disconnected", planned, replica(state(stateDisconnected)), primary(), nil, Blocked},
		{"full disk", planned, replica(), primary(), func(p *pair) { p.here.status.FullDisk = "full" }, Blocked},
		{"full log there", planned, replica(), primary(fullLog), nil, Blocked},
		{"a failed promotion gives it back", planned, replica(fullLog), replica(demoted), nil, Promote},
		{"a dry run foresees that failure", Goal{DryRun: true}, replica(fullLog), replica(demoted), nil, Blocked},
		{"no journal service", planned, replica(), primary(), func(p *pair) { p.here.noJournalService = true }, Blocked},
		{"recovery there", planned, replica(), primary(), func(p *pair) { p.there.status.Recovery = &api.Recovery{} }, Wait},
		{"a peer is silent", planned, replica(), primary(), silent, Blocked},
		{"two other primaries", planned, replica(), primary(), func(p *pair) { p.rival = "north" }, Blocked},
		{"end of a chain", planned, replica(), replica(), func(p *pair) { p.here.status.Primary = "north" }, Blocked},
		{"namesake", planned, primary(), primary(), func(p *pair) { p.there.status.History = "other" }, Blocked},
		{"killed after the demotion", planned, replica(), replica(demoted), nil, Promote},
		{"another move promotes", planned, replica(), replica(demoted), func(p *pair) { p.here.Promoting = true }, Unknown},
		{"moved", planned, primary(), replica(), nil, Done},
		{"only there", planned, none, primary(), nil, Add},
		{"only there, demoted", planned, none, replica(demoted), nil, Add},
		{"excluded", planned, none, primary(), func(p *pair) { p.excluded = true }, Skip},
		{"drill there", planned, none, primary(drill), nil, Skip},
		{"drill here", planned, primary(drill), none, nil, Skip},
		{"removed here", planned, none, replica(emptied), nil, Skip},
		{"removed there", planned, replica(emptied), none, nil, Skip},
		{"lost there", planned, replica(), none, nil, Blocked},

		{"gateway of one site", planned, replica(), primary(gateway(api.ClientSummary{Images: 1, OneSite: true})), nil, Blocked},
		{"idle gateway of one site", planned, replica(), primary(gateway(api.ClientSummary{OneSite: true})), nil, Switch},
		{"killed writer of a guest's record", planned, replica(), primary(gateway(api.ClientSummary{Name: record.ClientName, Images: 1, OneSite: true})), nil, Switch},
		{"gateway, other pool", planned, replica(), primary(gateway(api.ClientSummary{Images: 1})), func(p *pair) { p.peer.RemotePool = "x" }, Blocked},
		{"gateway refused here", planned, replica(), primary(refused(api.RefusedSite{URL: "nats://east:4222"})), nil, Blocked},
		{"gateway refused elsewhere", planned, replica(), primary(refused(api.RefusedSite{URL: "nats://north:4222"})), nil, Switch},
		{"gateway reconnects", back, replica(), primary(refused(api.RefusedSite{Unreachable: true})), nil, Unknown},

		{"forced", forced, replica(lagging), none, silent, Force},
		{"forced again", forced, primary(), none, silent, Done},
		{"forced, only there", forced, none, primary(), nil, Blocked},
		{"forced at a replaced primary", forced, primary(before, wasReplaced), none, silent, Blocked},
		{"failover gives up nothing", planned, primary(before), primary(), nil, Blocked},
		{"nor at a replica", planned, replica(before), primary(), nil, Blocked},

		{"replaced", back, primary(before, wasReplaced), primary(), nil, Yield},
		{"replaced, not compared", back, primary(wasReplaced), primary(), nil, Unknown},
		{"replaced, written after", back, primary(after, wasReplaced), primary(), nil, Blocked},
		{"replaced, absent there", back, primary(before, wasReplaced), none, nil, Blocked},
		{"replaced, removed there", back, primary(wasReplaced), none, removed, Skip},
		{"removed, keep ours of the pool", keepOurs, primary(wasReplaced), none, removed, Skip},
		{"removed, keep ours by name", Goal{Back: true, Keep: "east", Only: []string{"vms/a"}}, primary(wasReplaced), none, removed, Overrule},
		{"removed, a guest needs it", back, primary(wasReplaced), none, func(p *pair) { removed(p); p.isNeeded = true }, Blocked},
		{"removed after yielding", back, replica(demoted), none, removed, Skip},
		{"replaced, demoted there", back, primary(before, wasReplaced), replica(demoted), nil, Blocked},
		{"replaced, given up there", back, primary(wasReplaced), replica(), func(p *pair) { p.there.status.Primary = "east" }, Blocked},
		{"read during a switch", back, primary(), primary(), nil, Unknown},
		{"other site down", back, primary(), none, silent, Blocked},
		{"killed after yielding", back, replica(before), primary(), nil, Resync},
		{"killed in the resync", back, replica(before, state(stateResync)), primary(), nil, Wait},
		{"the other clock was not read", back, primary(split(api.WrittenUnknown), earlier), primary(), nil, Unknown},
		{"compared before the promotion", back, primary(unforced, comparedWith("west", 3)), primary(inTag(4)), nil, Unknown},
		{"compared after the promotion", back, primary(unforced, comparedWith("west", 4)), primary(inTag(4)), nil, Blocked},
		{"compared with a third site", back, primary(unforced, comparedWith("north", 3)), primary(inTag(4)), nil, Blocked},
		{"promoted without force", back, primary(unforced), primary(), nil, Blocked},
		{"sent to the promoted site", back, primary(), primary(wasReplaced), nil, Blocked},
		{"promoted last", back, primary(before, promotedLast), primary(), nil, Blocked},
		{"keep theirs", keepTheirs, primary(after), primary(), nil, Yield},
		{"keep ours", keepOurs, primary(after), primary(), nil, Overrule},
		{"keep ours, loss not known yet", keepOurs, primary(wasReplaced), primary(), nil, Unknown},
		{"keep ours, killed", keepOurs, primary(after), replica(after), nil, Overrule},
		{"keep ours, resyncing", keepOurs, primary(after), replica(after, state(stateResync)), nil, Done},
		{"keep ours, one history", keepOurs, replica(), primary(), nil, Switch},

		{"too few masters", planned, replica(masters(api.MemberHealthy, api.MemberGone)), primary(), nil, Blocked},
		{"forced in a first sync", forced, replica(func(s *side) { s.status.Unpromotable = true }), none, silent, Blocked},
		{"discard", discard, replica(before), primary(), nil, Resync},
		{"discard, primary silent", discard, replica(before), primary(), silent, Blocked},
		{"discard, primary damaged", discard, replica(before), primary(func(s *side) { s.status.Unreadable = []api.Unreadable{{}} }), nil, Blocked},
		{"discard, no context", discard, replica(before), primary(), func(p *pair) { p.peer.client = nil }, Blocked},
		{"discard, written after", discard, replica(after), primary(), nil, Blocked},
	} {
		p := &pair{name: events.DirectoryName{Pool: "vms", Path: "/a"}, here: c.here, there: c.there, peer: peerNamed("west")}
		if c.change != nil {
			c.change(p)
		}
		c.goal.Scope, c.goal.site = pool, "east"
		if got := c.goal.decide(p); got.step != c.want {
			t.Errorf("%s: %s (%s), want %s", c.name, got.step, got.why, c.want)
		}
	}
}

func TestWhichWaitsAreStalled(t *testing.T) {
	for name, c := range map[string]struct {
		change  func(*pair, *api.Status)
		stalled bool
	}{
		"syncs":           {func(_ *pair, s *api.Status) { s.State = stateSyncing }, false},
		"queued":          {func(_ *pair, s *api.Status) { s.State, s.Error, s.Place = stateResync, "queued", 1 }, false},
		"resync fails":    {func(_ *pair, s *api.Status) { s.State, s.Error = stateResync, "no primary" }, true},
		"does not follow": {func(_ *pair, s *api.Status) { s.State = overview.Errored }, true},
		"has not heard":   {func(_ *pair, s *api.Status) { s.Ahead = nil }, true},
		"standby fills":   {func(p *pair, _ *api.Status) { p.standbys = standbys{lacking: 1, copied: 1} }, false},
		"standby stands":  {func(p *pair, _ *api.Status) { p.standbys = standbys{lacking: 1} }, true},
	} {
		p := &pair{here: replica(), there: primary(), peer: peerNamed("west")}
		c.change(p, &p.here.status)
		if d := (Goal{}).decide(p); d.step != Wait || d.stalled != c.stalled {
			t.Errorf("%s: %+v", name, d)
		}
	}
}

func TestCombineFindsEachPrimary(t *testing.T) {
	north, west := peerNamed("north"), peerNamed("west")
	west.client = nil
	v := combine(pool, listing{sides: map[string]side{"/a": replica()}}, []*peer{north, west},
		[]listing{{sides: map[string]side{"/a": replica(), "/b": primary(), "/c": primary()}}, {}},
		api.Available{Trees: []api.Tree{{Tree: "vms/..."}}, Directories: []api.AvailableDirectory{
			{Directory: "vms/a", Site: "west", Tree: "vms/..."}, {Directory: "vms/c", Site: "west", Tree: "vms/..."}, {Directory: "vms/d", Site: "west"},
		}})
	var got []string
	for _, p := range v.pairs {
		got = append(got, fmt.Sprintf("%s %s,%s %t", p.name, p.peer.Site, p.rival, p.excluded))
	}
	if want := []string{"vms/a west, false", "vms/b north, false", "vms/c north,west false", "vms/d west, true"}; !slices.Equal(got, want) {
		t.Fatalf("%q, want %q", got, want)
	}
}

func TestOneEntryIsALoss(t *testing.T) {
	if lost := givenUp(&pair{here: primary(split(api.WrittenNo))}, Resync); lost.Entries != 1 || lost.Bytes != 4096 {
		t.Fatalf("%+v", *lost)
	}
}

func TestCopiesMustFitTogether(t *testing.T) {
	for each, want := range map[uint64]fault.Code{35: fault.Busy, 36: fault.NoSpace} {
		a, b := &task{pair: &pair{}}, &task{pair: &pair{}}
		m := &Move{tasks: []*task{a, b}, view: view{disks: map[string]api.Disk{"e1": {FreeBytes: 100, ReserveBytes: 20}}}}
		m.checkSpace(map[*task]uint64{a: each, b: each}, nil)
		if err := m.obstacle(); fault.CodeOf(err) != want {
			t.Errorf("%d bytes each: %v", each, err)
		}
	}
}

// Otherwise a move would never time out while a guest writes faster than the link carries, or a site is down.
func TestRepetitionIsNoProgress(t *testing.T) {
	var one task
	for i, lag := range []uint64{100, 90, 120, 95} {
		p := &pair{here: replica(func(s *side) { s.status.Lag.Bytes = lag })}
		if got := one.update(p, decision{step: Wait}); got != (i < 2) {
			t.Errorf("lag %d: progress %t", lag, got)
		}
		if one.record(true, errors.New("connection lost")) || one.failed() {
			t.Error("a request without an answer counts")
		}
	}
}

func TestReportAfterThisSiteHasDied(t *testing.T) {
	m := &Move{tasks: []*task{{}, {}, {}}}
	for _, one := range m.tasks {
		one.update(&pair{here: replica(), there: primary(), peer: peerNamed("west")}, decision{step: Switch})
	}
	m.tasks[0].record(true, nil)
	m.tasks[1].demoted = true
	r := m.report(false)
	for i, want := range []Result{Promoted, NoPrimary, NotMoved} {
		if got := r.Directories[i].Result; got != want {
			t.Errorf("directory %d: %s, want %s", i, got, want)
		}
	}
	if slices.ContainsFunc(r.Left, func(r Remark) bool { return r.Commands != nil }) {
		t.Errorf("advice from an outdated view: %v", r.Left)
	}
}

func TestReportAfterTheOtherSiteHasDied(t *testing.T) {
	for _, sawThePromotion := range []bool{true, false} {
		one, back := &task{}, Goal{Back: true}
		one.update(&pair{here: replica(), there: primary(), peer: peerNamed("west")}, decision{step: Switch})
		one.demoted = true
		one.record(sawThePromotion, nil)
		for range 2 {
			p := &pair{here: primary(), peer: one.peer, silent: "no answer"}
			if one.update(p, back.decide(p)); one.result(false) != Promoted {
				t.Errorf("a directory that has moved is %s", one.result(false))
			}
		}
	}
}

// A replica applies its backlog before its role changes, and policy refuses further promotions until then.
func TestForcedPromotionUnderWayIsNoFailure(t *testing.T) {
	for _, underWay := range []bool{true, false} {
		var one task
		for range attemptsMax {
			p := &pair{here: replica(func(s *side) { s.Promoting = underWay })}
			one.update(p, Goal{Force: true}.decide(p))
			one.record(true, fault.New(fault.Busy, "refused"))
		}
		if one.failed() == underWay {
			t.Errorf("under way %t: failed %t", underWay, one.failed())
		}
	}
}

func TestPrimaryHereIsNeverPrimaryNowhere(t *testing.T) {
	opening := func(s *side) { s.status = api.Status{} }
	failed := func(s *side) { s.Error = "disk" }
	for _, goal := range []Goal{{}, {Back: true}, {Force: true}} {
		for i, here := range []side{primary(), primary(opening), primary(opening, failed)} {
			for _, silent := range []string{"", "no answer"} {
				one := &task{demoted: true, wasReady: true, moves: true}
				p := &pair{here: here, peer: peerNamed("west"), silent: prose.Plain(silent)}
				if one.update(p, goal.decide(p)); one.result(false) == NoPrimary {
					t.Errorf("%+v, copy %d, silent %q: no primary", goal, i, silent)
				}
			}
		}
	}
}

func TestNamesakeHasAWayOn(t *testing.T) {
	p := &pair{name: pool.DirectoryName, here: primary(), there: primary(func(s *side) { s.status.History = "other" }), peer: peerNamed("west")}
	idle := func(site string) api.SplitSide {
		return api.SplitSide{Site: site, Primary: true, Entries: 1, UsersKnown: true}
	}
	p.here.status.NamesakeSides = []api.Namesake{{Site: "west", Ours: idle("east"), Theirs: idle("west")}}
	for order, want := range map[api.Order]string{
		"":        "tidemark mirror status vms/",
		api.Newer: "tidemark mirror resync --from west --keep west vms/",
		api.Older: "tidemark " + p.peer.place().Flags() + " mirror resync --from east --keep east vms/",
	} {
		p.here.status.NamesakeOrder = map[string]api.Order{"west": order}
		if d := (Goal{Back: true, site: "east"}).decide(p); d.step != Blocked || d.remedy.String() != want {
			t.Errorf("west's is %q: %+v", order, d)
		}
	}
	p.here.status.NamesakeSides = nil
	if d := (Goal{Back: true, site: "east"}).decide(p); !d.remedy.Runs("mirror status") {
		t.Errorf("with sites that name no users: %+v", d)
	}
	p.here = replica(func(s *side) { s.status.State = stateResync })
	if d := (Goal{Back: true}).decide(p); d.step != Wait {
		t.Errorf("during that resync: %+v", d)
	}
}

func TestUncountedObjectsDoNotProveThatNothingWasWritten(t *testing.T) {
	if got := writtenAfter(&api.Split{Ours: api.SplitSide{Entries: 32}}); got != api.WrittenUnknown {
		t.Errorf("entries without counted objects: %s, want %s", got, api.WrittenUnknown)
	}
}
