package overview

import (
	"fmt"
	"reflect"
	"strings"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/vfs"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/condition"
)

// A line names what needs attention first, and what to do about it.
func TestAttention(t *testing.T) {
	line := func(state, failure string) Row {
		return Row{
			Directory: "vms/a", Primary: "west", State: state, Error: prose.Read(failure), Mapping: Mapped,
		}
	}
	with := func(l Row, change func(*Row)) Row {
		change(&l)
		return l
	}
	type want struct {
		rank        condition.Rank
		message, do string
	}
	for name, c := range map[string]struct {
		line Row
		want []want
	}{
		"a replica that follows": {line("replaying", ""), nil},
		"a first sync":           {line("syncing", ""), []want{{2, "its first sync has not ended: not begun", "nothing: it goes on by itself"}}},
		"split brain": {
			line("split_brain", "parted at 5.7"),
			[]want{{0, "split_brain: parted at 5.7", "see how: tidemark mirror status vms/a"}},
		},
		"an error": {line("error", "the disk is full"), []want{{condition.Broken, "error: the disk is full", ""}}},
		"an error of a replica": {
			with(line("error", "cannot connect"), func(l *Row) { l.Role = events.Slave }),
			[]want{{condition.Broken, "error: cannot connect", "it is tried again by itself; if it stays, look at what it names and the link"}},
		},
		"an error for want of room": {
			with(line("error", "the disk of /data is full: no space left on device"), func(l *Row) { l.FullDisk = "the disk of /data is full" }),
			[]want{{1, "the disk of /data is full", "make room on that disk, or enlarge it"}},
		},
		"disconnected": {line("disconnected", "too old"), []want{{1, "disconnected: too old", "tidemark mirror resync --keep-refused vms/a"}}},
		"a silent primary": {
			line("stalled", "not heard for 8s"), []want{{1, "stalled: not heard for 8s", "look at site west and the link to it"}},
		},
		"in a chain": {
			with(line("stalled", "behind, and nothing is applied"), func(l *Row) { l.Primary, l.Ahead = "", &api.Ahead{} }),
			[]want{{1, "stalled: behind, and nothing is applied", "look at each site up to the primary, and the links between them"}},
		},
		"nobody": {
			with(line("stalled", ""), func(l *Row) { l.Primary = "" }), []want{{1, "stalled: no node holds it", "start a node with its copy"}},
		},
		"a node cannot open it": {
			with(line("stalled", "directory vms/a: no permission"), func(l *Row) { l.Primary, l.diagnosis = "", &hints.Diagnosis{} }),
			[]want{{1, "stalled: directory vms/a: no permission", "it is tried again by itself; if it stays, look at what it names and the log of its node"}},
		},
		"damaged, and nobody else has it": {
			with(line("stalled", "damaged; `tidemark mirror resync vms/prod` makes this copy anew"), func(l *Row) { l.Primary = "" }),
			[]want{{1, "stalled: damaged; `tidemark mirror resync vms/prod` makes this copy anew", "tidemark mirror resync vms/prod"}},
		},
		"damaged": {
			line("error", "damaged; `tidemark mirror resync vms/prod` makes this copy anew"),
			[]want{{condition.Broken, "error: damaged; `tidemark mirror resync vms/prod` makes this copy anew", "tidemark mirror resync vms/prod"}},
		},
		"a resync": {
			with(line("resync", ""), func(l *Row) { l.Progress = &rpc.Progress{Objects: 3, ObjectsTotal: 9, Bytes: 4096} }),
			[]want{{2, "resync: 3 of 9 objects, 4KiB", "nothing: it goes on by itself"}},
		},
		"a resync without a primary": {
			line("resync", "the resync waits for a primary"),
			[]want{{1, "resync: the resync waits for a primary", "look at the link to its primary, or promote it at the site that has what is wanted"}},
		},
		"on its way": {
			with(line("replaying", ""), func(l *Row) { l.Mapping = "shuffling" }),
			[]want{{3, "it is not where it should be yet: moving", "wait; if it lasts, see what it waits for: tidemark mirror dirmap vms/a"}},
		},
		"lag": {
			with(line("replaying", ""), func(l *Row) { l.Lag = api.Lag{Entries: 2, Bytes: 512, Seconds: 11} }),
			[]want{{4, "lagging: 11s behind its primary (2 entries, 512B)", "check the link, and the disk here; see whether it catches up: tidemark mirror status vms/a"}},
		},
		"no more than the target": {
			with(line("replaying", ""), func(l *Row) { l.TargetRPO, l.Lag.Seconds = 60, 59 }), nil,
		},
		"more than the target": {
			with(line("replaying", ""), func(l *Row) { l.TargetRPO, l.Lag = 1, api.Lag{Entries: 1, Bytes: 1, Seconds: 2} }),
			[]want{{4, "lagging: 2s behind its primary (1 entry, 1B)", "check the link, and the disk here; see whether it catches up: tidemark mirror status vms/a"}},
		},
		"a full disk": {
			with(line("stalled", "5 entries behind, and nothing is applied"), func(l *Row) {
				l.FullDisk, l.Lag = "the disk of /data is full", api.Lag{Entries: 5, Seconds: 100}
			}),
			[]want{{1, "the disk of /data is full", freeSpaceHint}},
		},
		"a full disk at a replica's site": {
			with(line("stopped", ""), func(l *Row) {
				l.Nodes = []Copy{{Node: "west.w1", FullDisk: "the disk of /data is full"}, {Node: "north.n1"}}
			}),
			[]want{{1, "at west.w1 the disk of /data is full", freeSpaceReplicaHint}},
		},
		"paused": {
			with(line("stopped", ""), func(l *Row) {
				l.Role, l.Paused, l.Lag.Seconds = events.Slave, true, 600
				l.Hindrance = &api.Hindrance{Kind: api.HindrancePaused}
			}),
			[]want{{condition.Lagging, "lagging: 10m0s behind its primary, because it is paused", "resume it: tidemark mirror resume vms/a"}},
		},
		"paused within its target": {
			with(line("stopped", ""), func(l *Row) { l.Role, l.Paused, l.Lag.Seconds, l.TargetRPO = events.Slave, true, 600, 900 }), nil,
		},
		"paused, and broken": {
			with(line("stopped", "the disk is broken"), func(l *Row) { l.Role, l.Paused = events.Slave, true }),
			[]want{{1, "paused: the disk is broken", "remove the cause that it names"}},
		},
		"a first sync in the line": {
			with(line("stopped", ""), func(l *Row) { l.Role, l.Place, l.Lag.Seconds = events.Slave, 7, 600 }),
			[]want{{2, "its first sync has not ended: not begun", "nothing: it goes on by itself"}},
		},
		"a resync in the line": {
			with(line("resync", ""), func(l *Row) { l.Role, l.Place, l.Description = events.Slave, 7, "waits for its turn" }),
			[]want{{2, "resync: waits for its turn", "nothing: it goes on by itself"}},
		},
		"held back on purpose": {
			with(line("replaying", ""), func(l *Row) { l.Delay, l.Lag.Seconds = 600, 605 }), nil,
		},
	} {
		t.Run(name, func(t *testing.T) {
			got := c.line.Warnings()
			if len(got) != len(c.want) {
				t.Fatalf("warnings %+v, want %+v", got, c.want)
			}
			for i, w := range got {
				if (want{w.Rank, w.Message.String(), w.Do.String()}) != c.want[i] || w.What != "vms/a" {
					t.Errorf("worry %+v, want %+v", w, c.want[i])
				}
			}
		})
	}
}

func TestOnlyAJobThatAnErrorHasPausedNeedsAttention(t *testing.T) {
	status := api.Status{Role: events.Master, Jobs: []api.Job{
		{Name: "vms/a/busy", Type: events.JobFlatten, State: events.JobIsRunning},
		{Name: "vms/a/rests", Type: events.JobFlatten, State: events.JobIsPaused},
		{Name: "vms/a/stuck", Type: events.JobCommit, State: events.JobIsPaused, Error: "no room"},
	}}
	want := Recorded(condition.JobPaused,
		"vms/a/stuck", "job commit is paused by an error: no room", prose.Read("remove the cause, then resume it: tidemark job resume vms/a/stuck, or give it up: tidemark job cancel vms/a/stuck")).In(status.Name, status.ID)
	if got := RowOfStatus(api.ReportedStatus{Status: status}).Warnings(); len(got) != 1 || got[0].Attention != want.Attention || got[0].Directory != want.Directory {
		t.Errorf("%+v, want %+v", got, want)
	}
}

// What a copy's files cannot take or give needs attention, with what helps at that site.
func TestDamageNeedsAttention(t *testing.T) {
	quarantined := api.Damage{Quarantined: []api.Quarantine{{Image: "disk0", From: events.At(4097, 12), Cause: "too large"}}}
	unread := api.Damage{Unreadable: []api.Unreadable{{Image: "disk1", Offset: 4096, Length: 8192, Cause: "I/O error"}, {Image: "disk1"}}}
	for _, c := range []struct {
		role          events.Role
		damage        api.Damage
		message, help string
	}{
		{events.Slave, quarantined, "image disk0 was quarantined: it lacks everything from 4097.12 on, and it shows what was before that: too large", "tidemark mirror resync vms/a"},
		{events.Master, quarantined, "image disk0 was quarantined", "no replica has the image"},
		{events.Slave, unread, "image disk1 cannot be read at 4096 (8KiB), one of 2 places: I/O error", "tidemark mirror verify --repair vms/a"},
		{events.Master, unread, "image disk1 cannot be read", "tidemark image repair vms/a/disk1"},
		{events.Master, api.Damage{StrayFiles: []string{"2.img.stray", "3.img.stray"}}, "2 files that its metadata do not know: 2.img.stray", "meta.db"},
		{events.Master, api.Damage{ReadErrors: 3}, "", ""}, // it can be read again
	} {
		state := "ready"
		if c.role == events.Slave {
			state = "replaying"
		}
		line := RowOf(api.Directory{Name: "vms/a", State: Mapped}, &api.Status{Role: c.role, State: state, Damage: c.damage})
		warnings, rank := line.Warnings(), condition.Grave
		if len(c.damage.StrayFiles) > 0 {
			rank = condition.Undelivered
		}
		switch {
		case c.message == "" && len(warnings) == 0:
		case len(warnings) != 1 || warnings[0].Rank != rank || !strings.Contains(warnings[0].Message.String(), c.message) || !strings.Contains(warnings[0].Do.String(), c.help):
			t.Errorf("%s: %+v", c.role, warnings)
		}
	}
}

// However many directories lack files, that is told once, with what raises the limit.
func TestTooManyFilesAreToldOnce(t *testing.T) {
	var found []Warning
	for _, name := range []string{"vms/a", "vms/b"} {
		why := vfs.ExplainFileLimit(fmt.Errorf("open %s/meta.db: %w", name, syscall.EMFILE))
		why = hints.Errorf("%w; `%s` helps", why, hints.Here("x", name))
		found = append(found, RowOf(api.Directory{Name: name, State: Stalled, Error: prose.Of(why), Diagnosis: hints.Diagnose(why)}, nil).Warnings()...)
	}
	other := Recorded(condition.ReplicaLagging, "vms/c", "", "")
	got := Merge(append([]Warning{other}, found...))
	if len(got) != 2 || got[0].Rank != condition.Grave || !strings.Contains(got[0].Message.String(), "this process may have") || !strings.Contains(got[0].Do.String(), "LimitNOFILE") || !reflect.DeepEqual(got[1], other) {
		t.Errorf("%+v", got)
	}

	named := fmt.Errorf("image %q: %w", syscall.EMFILE.Error(), syscall.EIO)
	got = RowOf(api.Directory{Name: "vms/d", State: Stalled, Error: prose.Of(named), Diagnosis: hints.Diagnose(named)}, nil).Warnings()
	if len(got) != 1 || got[0].Condition != condition.DirectoryStalled {
		t.Errorf("an error that only has the words: %+v", got)
	}
}
