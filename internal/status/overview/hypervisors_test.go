package overview

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/proto/api"
)

func TestEachExposedGuestAndEachGatewayIsNamed(t *testing.T) {
	var all []api.ReportedStatus
	report := func(host, domain string, exposed bool, place api.GatewayPlace) {
		var d api.ReportedStatus
		d.Guest.Reports = []api.GuestReport{{Host: host, Domain: domain, Exposed: exposed, Gateway: place}}
		all = append(all, d)
	}
	inSite := api.GatewayPlace{InSite: true}
	for i := range 20 {
		report("east", fmt.Sprintf("vm%02d", i), true, api.GatewayPlace{Apart: "of vm00"})
	}
	report("west", "my web", true, inSite)
	report("west", "off", false, api.GatewayPlace{})
	report("north", "db", false, inSite)
	report("old", "mail", false, api.GatewayPlace{})
	hosts := mergeHypervisors(slices.Concat(HypervisorsOf(all[:15]), HypervisorsOf(all[10:]))) // of two nodes

	notes := ExposureNotes(hosts)
	if len(notes) != 2 || strings.Count(notes[0].Message.String(), "vm") != 20 || notes[0].Command.String() != "tidemark guest reload --all" {
		t.Fatalf("the notes are %+v", notes)
	}
	if n := notes[1]; n.Command.String() != "tidemark guest reload 'my web'" || !strings.Contains(n.Message.String(), "or its site") || !strings.Contains(n.Advice.String(), "host west") {
		t.Errorf("the note of west is %+v", n)
	}
	want := []string{"gateway at east: in its own process, because of vm00", "gateway at north, west: in the site's process, as it is set up"}
	if got := GatewayPlaces(hosts); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
