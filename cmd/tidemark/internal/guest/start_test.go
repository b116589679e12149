package guest

import (
	"slices"
	"strings"
	"testing"

	"tidemark/cmd/tidemark/internal/guest/record"
	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestOnlyAFailOverExcusesAnAbsentUser(t *testing.T) {
	const here, there = 1, 2
	client := func(name, state, image string, site events.Position) api.KnownClient {
		return api.KnownClient{Name: name, State: state, LastCommitted: site << 32, Open: []api.OpenImage{{Image: image}}}
	}
	got := directory{}.usersOf(record.Record{Disks: []record.Disk{{Target: "vda", Image: "vda"}}}, here, []api.KnownClient{
		client("followed", api.ClientConnected, "vda", there),
		client("cut off", api.ClientDelayed, "vda", here),
		client("burnt", api.ClientDelayed, "vda", there),
		client("hook", api.ClientConnected, record.ImageName, here),
	}, []api.Session{{Image: "vda", Client: "direct"}, {Image: "vda", Client: "burnt", Gateway: true}})
	if !slices.Equal(got.current, []string{"followed", "cut off", "direct"}) || len(got.former) != 1 {
		t.Fatalf("%v", got)
	}
}

func TestUserIsFoundUnderAnyNameOfADisk(t *testing.T) {
	d := directory{images: []api.Image{{Image: "alias", Names: []string{"alias", "vda"}}}}
	user := api.KnownClient{Name: "hv", State: api.ClientConnected, Open: []api.OpenImage{{Image: "alias"}}}
	if got := d.usersOf(record.Record{Disks: []record.Disk{{Image: "vda"}}}, 1, []api.KnownClient{user}, nil); len(got.current) != 1 {
		t.Fatal(got)
	}
}

func TestDiskIsProtectedOnlyNowAndAtTheNextStart(t *testing.T) {
	disk := func(target, image string) record.Disk { return record.Disk{Target: target, Image: image} }
	r := record.Record{Disks: protectedDisks(
		[]record.Disk{disk("vda", "a"), disk("vdb", "b"), disk("vdc", ""), disk("vdd", "d")},
		[]record.Disk{disk("vda", "a"), disk("vdb", ""), disk("vdc", "c"), disk("vde", "e")},
	)}
	if got := r.Unprotected(); !slices.Equal(got, []string{"vdb", "vdc", "vde"}) {
		t.Fatal(got)
	}
}

func TestMergeKeepsTheHostsOwnParts(t *testing.T) {
	const (
		own     = `<hostdev/><serial type='file'><target port='0'/></serial>`
		serial  = `<serial type='pty'><target port='0'/></serial>`
		removed = `<disk><target dev='vdb'/></disk>`
		added   = `<disk><target dev='vdc'/></disk>`
	)
	got, replaced, err := merge(
		`<domain xmlns:q='urn:q'><vcpu cpuset='3'>1</vcpu><devices>`+own+removed+`</devices><q:commandline/></domain>`,
		`<domain><vcpu>1</vcpu><devices>`+serial+removed+`</devices></domain>`,
		`<domain><vcpu>2</vcpu><devices>`+serial+added+`</devices></domain>`,
	)
	want := `<domain xmlns:q='urn:q'><vcpu>2</vcpu><devices>` + own + added + `</devices><q:commandline/></domain>`
	if err != nil || strings.ReplaceAll(got, "\n", "") != want || !slices.Equal(replaced, []string{"vcpu", "disk vdb"}) {
		t.Fatalf("%s\nreplaced %q: %v", got, replaced, err)
	}
}
