package clienttable

import (
	"encoding/json"
	"testing"

	"github.com/google/go-cmp/cmp"

	"tidemark/events"
)

const me events.ClientID = 7

// journal folds entries at consecutive positions.
type journal struct {
	Table
	end events.Position
}

func joined() *journal {
	j := &journal{end: events.At(1, 0)}
	j.note(events.Notice{What: events.ClientJoined, Line: 1})
	return j
}

func (j *journal) log(e events.Entry) events.Position {
	j.end++
	j.Fold(&e, j.end)
	return j.end
}

func (j *journal) note(n events.Notice) events.Position {
	n.Client = me
	return j.log(n.Entry())
}

func (j *journal) write(number, answered uint64) events.Position {
	return j.log(events.Entry{
		Before: []events.Position{j.end}, Event: events.Written{Image: 1}, Request: events.Request{Client: me, Number: number, Answered: answered},
	})
}

func TestOutcomesStayUntilTheClientHasHeardThem(t *testing.T) {
	j := joined()
	j.write(1, 0)
	second, fourth := j.write(2, 0), j.write(4, 1)
	want := []Outcome{{Number: 2, Version: second, Before: []events.Position{second - 1}}, {Number: 4, Version: fourth, Before: []events.Position{second}}}
	if diff := cmp.Diff(want, j.Clients[me].Outcomes); diff != "" || j.Clients[me].Last != 4 {
		t.Errorf("last is %d: %s", j.Clients[me].Last, diff)
	}
	for n := range uint64(3 * OutcomesMax) {
		j.write(5+n, 1)
	}
	if n := len(j.Clients[me].Outcomes); n != OutcomesMax {
		t.Errorf("%d outcomes are kept of a client that hears none", n)
	}
}

func TestOperationCountsWhenAnyOwnerFinishesIt(t *testing.T) {
	for failure, last := range map[string]uint64{"": 1, "no_space": 0} {
		j := joined()
		started := j.log(events.Entry{Event: events.OperationStarted{Intent: events.ImageCreated{Image: 5}}, Request: events.Request{Client: me, Number: 1}})
		var reopened journal
		if data, err := json.Marshal(j.Table); err != nil || json.Unmarshal(data, &reopened.Table) != nil || reopened.Clients[me].Last != 0 {
			t.Fatalf("an operation that was only started: %s %v", data, err)
		}
		reopened.log(events.Entry{Event: events.OperationFinished{Started: started, Failure: failure}})
		if c := reopened.Clients[me]; c.Last != last || c.Begun != nil || last == 1 && c.Outcomes[0].Made != 5 {
			t.Errorf("finished with %q: %+v", failure, c)
		}
	}
}

func TestRightOutlastsItsLease(t *testing.T) {
	j := joined()
	j.note(events.Notice{What: events.ImageHeld, Image: 1, Mode: events.Reserving})
	taken := j.note(events.Notice{What: events.ImageHeld, Image: 1, Mode: events.Caching})
	j.note(events.Notice{What: events.ImageHeld, Image: 1, Mode: events.Writing})
	if diff := cmp.Diff([]Hold{{Image: 1, Mode: events.Writing, Since: taken}}, j.Clients[me].Holds); diff != "" {
		t.Error(diff)
	}
}

func TestEvictionFromOneImageLeavesTheOthers(t *testing.T) {
	j := joined()
	for image := range events.ImageID(2) {
		j.note(events.Notice{What: events.ImageHeld, Image: 1 + image, Mode: events.Writing})
	}
	before := j.Clone()
	j.note(events.Notice{What: events.ClientEvicted, Image: 1, Text: "why"})
	if c := j.Clients[me]; !c.Evicted || len(c.Holds) != 1 || c.Holds[0].Image != 2 || before.Clients[me].Holds[0].Image != 1 {
		t.Errorf("%+v, and its clone %+v", c, before.Clients[me])
	}
	if j.note(events.Notice{What: events.ClientEvicted}); len(j.Clients[me].Holds) != 0 {
		t.Errorf("%+v", j.Clients[me])
	}
}

func TestUnknownClientsAndNoticesChangeNothing(t *testing.T) {
	var j journal
	j.write(1, 0)
	j.note(events.Notice{What: events.ImageHeld, Image: 1, Mode: events.Writing})
	j.note(events.Notice{What: "of a later version"})
	if !j.Empty() {
		t.Errorf("%+v", j.Table)
	}
}

func TestEvictionFromAnImageLastsUntilThatImageIsOpenedOrCleared(t *testing.T) {
	hold := func(j *journal, image events.ImageID, version events.Position) {
		e := events.Notice{What: events.ImageHeld, Client: me, Image: image, Mode: events.Reserving}.Entry()
		e.Version, e.Request = version, events.Request{Client: me, Number: j.Clients[me].Last + 1}
		j.log(e)
	}
	for name, c := range map[string]struct {
		then  func(*journal)
		lasts bool
	}{
		"another image is opened":      {func(j *journal) { hold(j, 3, 0) }, true},
		"an older opening is replayed": {func(j *journal) { hold(j, 1, events.At(1, 2)) }, true},
		"another image is cleared":     {func(j *journal) { j.note(events.Notice{What: events.ImageCleared, Image: 2}) }, true},
		"a clone forgets it":           {func(j *journal) { clone := j.Clone(); clear(clone.Clients[me].EvictedFrom) }, true},
		"it is opened":                 {func(j *journal) { hold(j, 1, 0) }, false},
		"it is cleared":                {func(j *journal) { j.note(events.Notice{What: events.ImageCleared, Image: 1}) }, false},
		"it is removed":                {func(j *journal) { j.Prune(func(id events.ImageID) bool { return id != 1 }) }, false},
	} {
		j := joined()
		hold(j, 1, 0)
		hold(j, 2, 0)
		at := j.note(events.Notice{What: events.ClientEvicted, Image: 1})
		c.then(j)
		if from := j.Clients[me].EvictedFrom; c.lasts && (len(from) != 1 || from[1] != at) || !c.lasts && from != nil {
			t.Errorf("%s: %v", name, from)
		}
	}
}

func TestOnlyTheLatestDismissedClientsAreRemembered(t *testing.T) {
	j := joined()
	if j.note(events.Notice{What: events.ClientLeft}); !j.Empty() {
		t.Errorf("after a client has left by itself: %+v", j.Table)
	}
	for id := events.ClientID(1); id <= dismissedMax+1; id++ {
		j.log(events.Notice{What: events.ClientJoined, Client: id, Line: 1}.Entry())
		j.log(events.Notice{What: events.ClientLeft, Client: id, Line: 1}.Entry())
	}
	_, oldest := j.FindDismissed(1, 1)
	if _, next := j.FindDismissed(2, 1); oldest || !next || !j.Valid() {
		t.Errorf("%d are remembered; the oldest: %t, the next: %t", len(j.Dismissed), oldest, next)
	}
}

func TestDismissedClientGetsItsRefusalsOnlyWhereItStopped(t *testing.T) {
	for name, c := range map[string]struct {
		line, last uint64
		refusals   int
	}{"there": {1, 2, 1}, "earlier, under an older owner": {1, 1, 0}, "in another epoch": {2, 2, 0}} {
		j := joined()
		j.write(1, 0)
		j.log(events.Entry{Event: events.Written{Image: 2}, Request: events.Request{Client: me, Number: 2, Refused: true}})
		j.note(events.Notice{What: events.ClientLeft, Line: 1})
		j.note(events.Notice{What: events.ClientJoined, Line: c.line, Last: c.last})
		if got := j.Clients[me].Outcomes; len(got) != c.refusals || j.Dismissed != nil {
			t.Errorf("%s: outcomes %+v, dismissed %+v", name, got, j.Dismissed)
		}
	}
}
