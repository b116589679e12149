package streamrepair

import (
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/cluster/site"
	"tidemark/internal/store"
)

func clusterOf(node string, facts ...events.Fact) *cluster {
	c := (&survey{home: site.Home{Site: "east-id", Name: "east"}}).cluster(node)
	c.nodes = map[string]bool{"n1": true, "n2": true, "n3": true}
	for _, f := range facts {
		c.apply(f)
	}
	return c
}

func TestWhatBecomesOfARescuedDirectory(t *testing.T) {
	end, later := events.Mark{Position: events.At(0x1001, 5), Entries: 5}, events.Mark{Position: events.At(0x2001, 1), Entries: 6}
	copied := store.Summary{Committed: end}
	ours, theirs := []events.TagClaimed{{Site: "east-id"}}, []events.TagClaimed{{Site: "west-id"}}
	demoted := []events.TagClaimed{{Site: "east-id", Reason: events.TagDemoted}}
	for name, c := range map[string]struct {
		was, is   events.Role
		has       localData
		elsewhere events.Mark
		source    Source
		missing   bool
	}{
		"a copy":                     {events.Master, events.Master, localData{copy: copied, end: end, tags: ours}, end, FromCopy, false},
		"a copy that lags":           {events.Master, events.Master, localData{copy: copied, end: end, tags: ours}, later, FromCopy, true},
		"a whole journal":            {events.Master, events.Master, localData{end: end, tags: ours}, end, FromJournal, false},
		"a copy without its journal": {events.Master, events.Master, localData{copy: copied, end: end, tags: ours, broken: true}, end, FromCheckpoint, false},
		"a trimmed journal":          {events.Master, events.Slave, localData{broken: true}, end, FromNothing, true},
		"not even a journal":         {events.Master, events.Slave, localData{}, end, FromNothing, true},
		"never opened":               {events.Master, events.Master, localData{}, events.Mark{}, FromNothing, false},
		"demoted":                    {events.Master, events.Slave, localData{copy: copied, end: end, tags: demoted}, end, FromCopy, false},
		"its promotion is missing":   {events.Master, events.Slave, localData{copy: copied, end: end, tags: theirs}, end, FromCopy, false},
		"a replica that lags":        {events.Slave, events.Slave, localData{copy: copied, end: end, tags: theirs}, later, FromCopy, false},
		"a replica's journal":        {events.Slave, events.Slave, localData{end: end, tags: theirs}, end, FromNothing, false},
	} {
		other := &events.PositionCommitted{Directory: "d", Client: "east.n2", Site: "east-id", Mark: c.elsewhere}
		got := clusterOf("n1", other).decide(&directory{id: "d", role: c.was}, &evidence{}, c.has)
		if got.Role != c.is || got.Source != c.source || got.Missing != c.missing || got.above < c.elsewhere.Position.Tag()+rescueTagSkip {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func TestTwoRescuesOfOneSiteShareNoTags(t *testing.T) {
	above := func(node string) events.Tag {
		return clusterOf(node).decide(&directory{role: events.Master}, &evidence{}, localData{}).above
	}
	if n1, n2, n3 := above("n1"), above("n2"), above("n3"); n2 < n1+rescueTagSkip || n3 < n2+rescueTagSkip {
		t.Errorf("they go on above %v, %v and %v", n1, n2, n3)
	}
}

func TestARescueAdvisesNoNumberForADefault(t *testing.T) {
	for want, had := range map[string]events.ClusterConfigured{
		"--masters 3 --slaves 0` restores":    {Masters: 3},
		"its masters return by themselves\n":  {Masters: 3, DefaultMasters: 3},
		"/db --slaves 1` restores its slaves": {Masters: 2, Slaves: 1, DefaultMasters: 3},
	} {
		d := &directory{name: events.DirectoryName{Pool: "vms", Path: "/db"}, role: events.Master}
		notes := prose.Join(clusterOf("n1", &had).decide(d, &evidence{}, localData{}).Notes, "\n").String() + "\n"
		if !strings.Contains(notes, want) {
			t.Errorf("%+v: %s", had, notes)
		}
	}
}

func TestARescueMarksUnreadableJournals(t *testing.T) {
	c, d := clusterOf("n1"), &directory{id: "d", role: events.Master}
	for stream, want := range map[string]bool{
		events.JournalStream(d.name, d.id): true, events.LocalStream(d.name, d.id): true, events.JournalStream(d.name, "other"): false,
	} {
		c.incomplete = []string{stream}
		if got := c.decide(d, &evidence{}, localData{}); got.Unreadable != want {
			t.Errorf("%s: %+v", stream, got)
		}
	}
}
