package streamrepair

import (
	"slices"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/cluster/site"
)

// DIRECTORIES is rebuilt from copies and journals: the role follows from the last tag alone, and the epoch is above
// every epoch found. A forgotten directory stays forgotten.
func TestDirectoriesFromWhatIsLeft(t *testing.T) {
	t.Parallel()
	const us, them = "us", "them"
	name := func(path string) events.DirectoryName { return events.DirectoryName{Pool: "vms", Path: path} }
	tag := func(site string, reason events.TagReason) *events.TagClaimed {
		return &events.TagClaimed{Tag: 5, Site: site, Node: "n1", Reason: reason}
	}
	s := &survey{home: site.Home{Site: us, Name: "east", Number: 7}, streams: map[string]remnant{}, evidence: map[events.DirectoryID]*evidence{}}
	for _, stream := range events.SiteStreams() {
		s.streams[stream.Name] = remnant{Stream: stream, first: 1}
	}
	s.streams[events.StreamDirectories] = leftWith(t, events.StreamDirectories, 1, nil,
		&events.DirectoryCreated{Directory: "demoted", Pool: "vms", Path: "/demoted"},
		&events.DirectoryCreated{Directory: "gone", Pool: "vms", Path: "/gone"},
		&events.DirectoryForgotten{Directory: "gone", Pool: "vms"},
		&events.DirectoryCreated{Directory: "new", Pool: "vms", Path: "/new"})
	for id, e := range map[events.DirectoryID]*evidence{
		"ours":    {epoch: 9, tag: tag(us, events.TagOpened)},
		"theirs":  {epoch: 2, tag: tag(them, events.TagForced), node: "n2"},
		"demoted": {epoch: 3, tag: tag(us, events.TagDemoted)},
		"gone":    {epoch: 3, tag: tag(us, events.TagOpened)},
		"new":     {},
		"fresh":   {owned: true},
		"rumour":  {epoch: 1},
	} {
		e.id, e.name = id, name("/"+string(id))
		s.evidence[id] = e
	}
	p, err := s.plan(func(*directory) (events.Mark, error) { return events.Mark{}, nil }, 1)
	if err != nil {
		t.Fatal(err)
	}
	i := slices.IndexFunc(p.refills, func(r rebuiltStream) bool { return r.Name == events.StreamDirectories })
	after := remnant{messages: p.refills[i].messages}.directories()
	for id, want := range map[events.DirectoryID]directory{
		"ours":    {role: events.Master, owner: seat{node: "n1", epoch: 10}},
		"theirs":  {role: events.Slave, owner: seat{node: "n2", epoch: 3}},
		"demoted": {role: events.Slave, owner: seat{node: "n1", epoch: 4}},
		"new":     {role: events.Master, owner: seat{epoch: 1}},
		"fresh":   {role: events.Master, owner: seat{epoch: 1}},
	} {
		d := after[id]
		if d == nil || d.forgotten || d.role != want.role || d.owner.role != want.role || d.owner.node != want.owner.node || d.owner.epoch != want.owner.epoch || d.name != name("/"+string(id)) {
			t.Errorf("%s: %+v", id, d)
		}
	}
	if d := after["gone"]; d == nil || !d.forgotten {
		t.Errorf("gone: %+v", d)
	}
	if after["rumour"] != nil || !strings.Contains(prose.Join(p.Lost, "\n").String(), "vms/rumour") {
		t.Errorf("a name without anything: %+v, lost: %q", after["rumour"], p.Lost)
	}
	pools := p.refills[slices.IndexFunc(p.refills, func(r rebuiltStream) bool { return r.Name == events.StreamPools })]
	s.streams[events.StreamPools] = remnant{Stream: pools.Stream, messages: pools.messages}
	if self := s.identity(); self != (site.Site{UUID: us, Name: "east", Number: 7}) {
		t.Errorf("the site is %+v", self)
	}
}

func TestADrillStaysOne(t *testing.T) {
	t.Parallel()
	source := events.Source{Directory: "replica", Name: "vms/db", Position: events.At(1, 1), Node: "n1", Drill: true}
	s := &survey{evidence: map[events.DirectoryID]*evidence{}, streams: map[string]remnant{
		events.StreamNotifications: leftWith(t, events.StreamNotifications, 1, nil, &events.AcquireRequested{
			Directory: "drill", Pool: "vms", Path: "/drill", ClonedFrom: &source,
		}),
	}}
	s.scanStreams()
	s.evidenceFor("drill").owned = true
	f, ok := s.directoryFacts(&Plan{}, "us", 1)[0].(*events.DirectoryCreated)
	if !ok || f.ClonedFrom == nil || *f.ClonedFrom != source {
		t.Errorf("%+v", f)
	}
}

// Without any record of the site's identity, the repair invents none.
func TestUnknownSiteIdentity(t *testing.T) {
	t.Parallel()
	s := &survey{streams: map[string]remnant{}, evidence: map[events.DirectoryID]*evidence{}}
	if _, err := s.plan(nil, 1); err == nil || !strings.Contains(err.Error(), "which site") {
		t.Errorf("%v", err)
	}
}
