package state

import (
	"errors"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestDecideEnd(t *testing.T) {
	primary := func(history string) []OfferedCopy {
		return []OfferedCopy{{Role: events.Master, History: history}}
	}
	end := &events.DirectoryEnd{Site: "east"}
	ended := &events.DirectoryConfigured{Directory: "d", Ended: end}
	kept := &events.DirectoryConfigured{Directory: "d", Ended: &events.DirectoryEnd{Site: "east", Kept: true}}
	claims := func(after events.Tag, reason events.TagReason) func(*Orphan) { // the copy ends in tag 2
		return func(o *Orphan) {
			o.Offer.Copies, o.Host.Contents, o.Host.Position.Position = primary("h"), &api.Contents{}, events.At(2, 1)
			o.Claims = [][]events.TagClaimed{{{Tag: after, Reason: events.TagForced}, {Tag: 3, Reason: reason}}}
		}
	}
	ending := func(tag events.Tag, note events.ClaimNote) func(*Orphan) { // a peer is primary, and its last claim is tag
		return func(o *Orphan) {
			claims(1, events.TagOpened)(o)
			o.Host.Ending = true
			o.Host.Applied = o.Host.Position
			o.Claims[0][1].Tag = tag
			o.Claims[0][1].SetNote(note)
		}
	}
	replaced := events.ClaimNote{ReplacedBy: "east"}
	tests := []struct {
		name   string
		facts  []events.Fact
		change func(*Orphan)
		want   string // the kind of the fact, or "error"
	}{
		{"empty", nil, func(o *Orphan) { o.Host.Empty = true }, "directory_removed"},
		{"not empty", nil, func(*Orphan) {}, "directory_configured"},
		{"merely absent", nil, func(o *Orphan) { o.End, o.Host.Empty = nil, true }, ""},
		{"another history", nil, func(o *Orphan) { o.History = "other" }, ""},
		{"its last primary is silent", nil, func(o *Orphan) { o.Host.LastPrimary = "north" }, ""},
		{"its primary is no peer", nil, func(o *Orphan) { o.Host.Primary = "south" }, ""},
		{"it has a primary", nil, func(o *Orphan) { o.Offer.Copies = primary("h") }, ""},
		{"the successor has removed it", nil, ending(3, replaced), "directory_configured"},
		{"it follows a replaced primary", nil, ending(2, replaced), ""},
		{"another primary takes writes", nil, ending(3, events.ClaimNote{}), ""},
		{"the successor has removed it, and it has ended", []events.Fact{ended}, func(o *Orphan) { ending(3, replaced)(o); o.Host.Ending = false }, "directory_renamed"},
		{"a primary reports no history", nil, func(o *Orphan) { o.Offer.Copies, o.Host.Ending = primary(""), true }, ""},
		{"the removal may be old", nil, func(o *Orphan) { o.EndMayBeOld = true }, ""},
		{"retained points", []events.Fact{&events.DirectoryConfigured{Directory: "d", Retain: 1}}, func(o *Orphan) { o.Host.Empty = true }, "directory_configured"},
		{"ended", []events.Fact{ended}, func(*Orphan) {}, ""},
		{"revived", []events.Fact{ended}, claims(2, events.TagForced), "directory_configured"},
		{"revived, and kept", []events.Fact{kept}, claims(2, events.TagForced), "directory_renamed"},
		{"a replaced primary returns", []events.Fact{ended}, claims(1, events.TagOpened), ""},
		{"a replaced primary returns, and kept", []events.Fact{kept}, claims(1, events.TagOpened), "directory_renamed"},
		{"an older copy is promoted", []events.Fact{ended}, claims(1, events.TagForced), ""},
		{"its primary is restored from a backup", []events.Fact{ended}, claims(2, events.TagOpened), ""},
		{"successor", []events.Fact{ended}, func(o *Orphan) { o.Offer.Copies = primary("new") }, "directory_renamed"},
	}
	for _, test := range tests {
		s := NewState()
		for _, f := range append([]events.Fact{
			&events.PoolCreated{Pool: "p"},
			&events.MirrorEnabled{Pool: "p"},
			&events.PeerAdded{Pool: "p", Peer: "e", Site: "east", URL: "nats://east", Direction: events.ReceiveAndSend},
			&events.TreeTracked{Pool: "p", Path: "/"},
			&events.DirectoryTracked{Directory: "d", Pool: "p", Path: "/a", History: "h"},
		}, test.facts...) {
			s.Evolve(1, f)
		}
		o := s.Orphans("p", nil)[0]
		o.End, o.Host.LastPrimary = end, "east"
		test.change(&o)
		listings := []*Listing{{Peer: events.PeerAdded{Site: "east"}}, {Peer: events.PeerAdded{Site: "north"}, Err: errors.New("silent")}}
		got := ""
		if f, err := s.DecideEnd(o, listings, 0); err != nil {
			got = "error"
		} else if f != nil {
			got = f.Kind()
		}
		if got != test.want {
			t.Errorf("%s: got %q, want %q", test.name, got, test.want)
		}
	}
}
