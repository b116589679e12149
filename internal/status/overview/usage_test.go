package overview

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

func spaceOf(s api.Space) (sum api.Space) {
	sum.Add(s)
	return sum
}

func answered(node, service string, u api.Usage) usageReply {
	return usageReply{Node: node, Service: service, report: api.Report{Usage: &u, Disk: &api.Disk{TotalBytes: 9000, FreeBytes: 5000}}}
}

func TestUsageCountsEachFileOnce(t *testing.T) {
	t.Parallel()
	m := Map{Pools: []api.Pool{{Pool: "p"}}, Directories: []api.Directory{
		{ID: "1", Pool: "p", Name: "p/clone", ClonedFrom: &events.Source{Directory: "2"}}, {ID: "2", Pool: "p", Name: "p/source"},
	}}
	files := func(id events.DirectoryID, kind api.CopyKind, own, first, second api.Space) api.CopyUsage {
		return api.CopyUsage{ID: id, Kind: kind, Folder: string(id), Space: spaceOf(own), Linked: map[uint64]api.Space{7: spaceOf(first), 8: spaceOf(second)}}
	}
	images, other := func(n uint64) api.Space { return api.Space{ImageBytes: n} }, func(n uint64) api.Space { return api.Space{OtherBytes: n} }
	journal := api.CopyUsage{ID: "2", Kind: api.CopyJournal, Space: spaceOf(api.Space{JournalBytes: 30})}
	removed := api.CopyUsage{ID: "3", Kind: api.CopyClosed, Folder: "3", Space: spaceOf(other(1000))}
	frees := []api.Removable{{Kind: api.ItemImage, Name: "a", FreesBytes: 2}}
	u := sumUsage(m, []usageReply{
		// The source shows the first shared file like its clone, and no longer shows the second.
		answered("n1", "journal", api.Usage{Folder: "f", OtherBytes: 4, Streams: map[events.DirectoryID]uint64{"1": 5}, Copies: []api.CopyUsage{
			files("1", api.CopyPrimary, images(1), images(100), images(200)), files("2", api.CopyClosed, other(2), other(100), other(200)), journal, removed,
		}}),
		answered("n1", "replayer", api.Usage{Folder: "f", OtherBytes: 4, Streams: map[events.DirectoryID]uint64{"2": 29}, Items: frees, Copies: []api.CopyUsage{
			files("1", api.CopyClosed, other(1), other(100), other(200)), files("2", api.CopyReplica, images(2), images(100), other(200)), journal, removed,
		}}),
		answered("n2", "replayer", api.Usage{Folder: "g", Leftovers: map[string]uint64{"nats/aside/x": 7}, Items: frees, Copies: []api.CopyUsage{{ID: "2", Kind: api.CopyStandby, Folder: "2", Space: spaceOf(images(302))}}}),
	}, "p/source")
	clone, source := u.Directories[0], u.Directories[1]
	for what, c := range map[string][2]api.Space{
		"clone":  {clone.Space, {ImageBytes: 201, JournalBytes: 5}},
		"source": {source.Space, {ImageBytes: 404, JournalBytes: 30}},
		"pool":   {u.Pools[0].Space, {ImageBytes: 605, JournalBytes: 35}},
		"n1":     {u.Nodes[0].Space, {ImageBytes: 303, JournalBytes: 30, OtherBytes: 1004}},
		"n2":     {u.Nodes[1].Space, {ImageBytes: 302}},
	} {
		if c[0] != spaceOf(c[1]) {
			t.Errorf("%s: %+v, want %+v", what, c[0], c[1])
		}
	}
	if clone.SharedBytes != 100 || source.SharedBytes != 200 || len(source.Copies) != 3 || source.Copies[0].Kind != api.CopyReplica {
		t.Errorf("%+v", u.Directories)
	}
	if got := fmt.Sprint(u.Nodes[0].Leftovers, u.Nodes[1].Leftovers); got != "map[3:1000] map[nats/aside/x:7]" {
		t.Errorf("left over: %s", got)
	}
	if len(clone.Items) != 0 || len(source.Items) != 1 || source.Items[0].FreesBytes != 4 {
		t.Errorf("items: %+v", u.Directories)
	}
}

func TestUsageNamesTheNodesThatItLacks(t *testing.T) {
	t.Parallel()
	failed := func(node string, err error) usageReply {
		return usageReply{Node: node, Service: "journal", err: err}
	}
	m := Map{
		Site:        api.Site{Silent: []api.Instance{{Node: "silent", Service: "replayer"}, {Node: "without copies", Service: "notifier"}}},
		Directories: []api.Directory{{ID: "1", MappedTo: "stopped"}},
	}
	var got []string
	for _, n := range sumUsage(m, []usageReply{
		answered("well", "journal", api.Usage{}),
		failed("dead", fault.New(fault.Timeout, "no service answers: %w", nats.ErrNoResponders)),
	}, "").Nodes {
		got = append(got, fmt.Sprint(n.Node, " ", n.TotalBytes, " ", n.Error))
	}
	want := "dead 0 its journal service does not answer|silent 0 its replayer service fell silent|stopped 0 it does not run|well 9000 "
	if strings.Join(got, "|") != want {
		t.Errorf("%q", got)
	}
}

func TestWarningOfADiskThatFills(t *testing.T) {
	t.Parallel()
	const gib, minute, hour = 1 << 30, 60, 60 * 60
	disk := func(free uint64, fullIn, observed float64) api.Disk {
		return api.Disk{TotalBytes: 1000 * gib, FreeBytes: free * gib, ReserveBytes: gib, Growth: 1 << 20, FullIn: fullIn, Observed: observed}
	}
	for name, c := range map[string]struct {
		api.Disk
		want string
	}{
		"99% full, and idle":        {disk(10, 0, 0), ""},
		"a burst":                   {disk(10, minute, 10*minute), ""},
		"a quarter is free":         {disk(250, hour, hour), ""},
		"far beyond the evidence":   {disk(100, 20*hour, 20*minute), ""},
		"next week":                 {disk(100, 7*24*hour, 24*hour), ""},
		"tonight":                   {disk(100, 10*hour, hour), "its disk will be full in 10 hours at 1MiB/s: 100GiB of 1000GiB are free"},
		"as full as history leaves": {disk(3, 0, 0), ""},
		"nearly full":               {disk(1, 0, 0), "its disk is nearly full"},
	} {
		var r Reports
		for _, d := range []api.Disk{c.Disk, disk(900, 0, 0)} {
			r.addDisk(api.Report{Node: "n", Disk: &d})
		}
		found := r.Warnings()
		if c.want == "" && len(found) > 0 || c.want != "" && (len(found) != 1 || found[0].Condition != condition.DiskFilling || !strings.HasPrefix(found[0].Message.String(), c.want)) {
			t.Errorf("%s: %+v", name, found)
		}
		r.Statuses = map[events.DirectoryID]api.ReportedStatus{"1": {Status: api.Status{Node: "n", FullDisk: "it is full"}}}
		if found := r.diskWarnings(); len(found) > 0 {
			t.Errorf("%s, and a directory says that it is full: %+v", name, found)
		}
	}
}

func TestOnlyFilesOfDirectoriesAreLeftOver(t *testing.T) {
	t.Parallel()
	var copies []api.CopyUsage
	for folder, id := range map[string]events.DirectoryID{".node.id": "", ".inode-1": "", "lost+found": "lost+found", "3": "3"} {
		copies = append(copies, api.CopyUsage{ID: id, Kind: api.CopyClosed, Folder: "replicas/" + folder, Space: spaceOf(api.Space{OtherBytes: 1})})
	}
	node := sumUsage(Map{}, []usageReply{answered("n1", "journal", api.Usage{Copies: copies})}, "").Nodes[0]
	if fmt.Sprint(node.Leftovers) != "map[replicas/3:1]" || node.OtherBytes != 4 {
		t.Errorf("%+v", node)
	}
}
