package main

import (
	"bytes"
	"reflect"
	"strings"
	"testing"
	"text/tabwriter"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// Sums count mapped directories. Idle nodes have none, and dead nodes are marked.
func TestDistribution(t *testing.T) {
	instances := []api.Instance{
		{Node: "n2", Service: events.ServiceReplayer},
		{Node: "n2", Service: events.ServiceJournal},
		{Node: "idle", Service: events.ServiceReplayer},
		{Node: "half", Service: events.ServiceJournal},
	}
	got := distribution([]api.Directory{
		{MappedTo: "n2", Node: "n2", Role: events.Slave, OldCopies: []api.OldCopy{{Node: "idle", Bytes: 3}, {Node: "gone", Bytes: 5}}},
		{MappedTo: "n1", Role: events.Master, State: overview.Stalled},
		{Role: events.Slave, State: overview.Stalled},
		{MappedTo: "n2", Role: events.Slave, State: "mapping", OldCopies: []api.OldCopy{{Node: "idle", Bytes: 7}}},
		{MappedTo: "n2", Node: "n2", Role: events.Master},
		{MappedTo: "half", Role: events.Slave},
	}, instances)
	want := []nodeShare{
		{"half", nodeDead, 1, 0, 1, 0, 0},
		{"idle", nodeLive, 0, 0, 0, 2, 10},
		{"n1", nodeDead, 1, 1, 0, 0, 0},
		{"n2", nodeLive, 3, 1, 2, 0, 0},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%+v, want %+v", got, want)
	}
	if got := distribution(nil, nil); got == nil || len(got) != 0 {
		t.Errorf("of nothing: %#v", got)
	}
}

// An old copy of unknown size is not shown as empty.
func TestSizeOfOldCopies(t *testing.T) {
	for size, want := range map[uint64]string{0: "of unknown size; ", 4 << 20: "about 4MiB; "} {
		var out bytes.Buffer
		rows := &Table{tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)}
		dirmapRows(rows, "", api.Directory{Name: "vms/a", OldCopies: []api.OldCopy{{Node: "n1", Bytes: size}}})
		if err := rows.w.Flush(); err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(out.String(), want) {
			t.Errorf("%d bytes are shown as %s", size, &out)
		}
	}
}

// The suggested command to resume a paused directory names the site that printed it, because the other site has a
// directory of that name too.
func TestResumeIsSaidToItsSite(t *testing.T) {
	var out bytes.Buffer
	rows := &Table{tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)}
	dirmapRows(rows, "nats://west", api.Directory{Name: "vms/a", Role: events.Slave, Following: api.Following{Paused: true}})
	if err := rows.w.Flush(); err != nil {
		t.Fatal(err)
	}
	if want := "`tidemark --nats-url nats://west mirror resume vms/a`"; !strings.Contains(out.String(), want) {
		t.Errorf("it says %s", &out)
	}
}
