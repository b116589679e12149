package overview

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

func TestWhatASurveyCovers(t *testing.T) {
	now := time.Now()
	unheard := Recorded(condition.ReplicaUnheard, "site west", "", "")
	split := Recorded(condition.SplitBrain, "vms/a", "", "").In("vms/a", "")
	certificate := Recorded(condition.CertificateExpires, "n2", "", "")
	peer := Recorded(condition.PeerUnreachable, "site west", "", "")
	primary := func(name, state string, replicas ...api.Replica) []Row {
		return []Row{RowOfStatus(api.ReportedStatus{Name: name, Role: events.Master, State: state, Replicas: replicas})}
	}
	peered := Map{Peers: []PoolPeer{{"vms", api.Peer{Site: "west"}}}}
	unhosted := []Row{RowOf(api.Directory{Name: "vms/a", State: Stalled}, nil)}
	silent := Map{Site: api.Site{Silent: []api.Instance{{Node: "n2", Since: events.InstantOf(now)}}}}
	untried := Details{Contacts: api.Contacts{Peers: []api.Contact{{Site: "west", State: api.ContactUnknown}}}}
	filling := Recorded(condition.DiskFilling, "n1", "", "")
	disk := func(free uint64, sampled, fullIn time.Duration) Survey {
		return Survey{Reports: Reports{Disks: map[string]api.Disk{"n1": {TotalBytes: 1000, FreeBytes: free, Sampled: sampled.Seconds(), FullIn: fullIn.Seconds()}}}}
	}
	away := Details{Contacts: api.Contacts{Peers: []api.Contact{{Site: "west", State: api.Unreachable}}}}
	about := func(c condition.Name) Warning { return Recorded(c, "vms/a", "", "").In("vms/a", "") }
	unchecked := func(s api.Status) Survey {
		s.Name = "vms/a"
		return Survey{Reports: Reports{Unchecked: UncheckedOf([]api.ReportedStatus{{Status: s}})}}
	}
	holder := api.GuestHolder{Domain: "a", Host: "east"}
	for name, c := range map[string]struct {
		survey Survey
		about  Warning
		want   bool
	}{
		"healthy or removed":       {Survey{}, split, true},
		"open":                     {Survey{Rows: primary("vms/a", "ready")}, split, true},
		"being opened":             {Survey{Rows: primary("vms/a", "replaying")}, split, false},
		"without a host":           {Survey{Rows: unhosted}, split, false},
		"another is being opened":  {Survey{Rows: primary("vms/b", "replaying")}, split, true},
		"a host hangs":             {Survey{Reports: Reports{Silent: []Silence{{}}}}, split, false},
		"no quorum":                {Survey{Map: Map{Site: api.Site{NoQuorum: true}}}, split, false},
		"the map needs no host":    {Survey{Rows: unhosted}, Recorded(condition.DirectoryMoving, "vms/a", "", "").In("vms/a", ""), true},
		"the primary just started": {Survey{Map: peered, Rows: primary("vms/a", "ready", api.Replica{State: api.ReplicaAwaited})}, unheard, false},
		"in an unrelated pool":     {Survey{Map: peered, Rows: primary("other/a", "opening")}, unheard, true},
		"the peer was removed":     {Survey{Rows: unhosted}, unheard, true},
		"its node is silent":       {Survey{Map: silent}, certificate, false},
		"its request failed":       {Survey{Details: Details{Failed: []condition.Source{condition.Nodes}}}, certificate, false},
		"its node answers":         {Survey{Rows: unhosted}, certificate, true},
		"the peer is not tried":    {Survey{Details: untried}, peer, false},
		"the notifier is silent":   {Survey{}, Recorded(condition.DeadLetters, "webhook a", "", ""), false},

		"a disk after a restart":   {disk(100, time.Minute, 0), filling, false},
		"a disk that was cleared":  {disk(500, time.Minute, 0), filling, true},
		"a disk that stays level":  {disk(100, 2*time.Hour, 0), filling, true},
		"a disk that still grows":  {disk(100, 2*time.Hour, 20*time.Hour), filling, false},
		"the other side is away":   {Survey{Map: peered, Details: away, Rows: primary("vms/a", "ready")}, split, false},
		"a third site follows":     {Survey{Map: peered, Details: away, Rows: primary("vms/a", "ready", api.Replica{Site: "north"})}, split, true},
		"a backup is not tried":    {unchecked(api.Status{Backups: []api.LastBackup{{Untried: true}}}), about(condition.BackupOverdue), false},
		"a backup was made":        {unchecked(api.Status{Backups: []api.LastBackup{{}}}), about(condition.BackupOverdue), true},
		"the hypervisor is silent": {unchecked(api.Status{Guest: api.GuestStatus{GuestHolder: holder}}), about(condition.GuestIOErrors), false},
		"the hypervisor reports":   {unchecked(api.Status{Guest: api.GuestStatus{GuestHolder: holder, Reports: []api.GuestReport{{GuestHolder: holder}}}}), about(condition.GuestIOErrors), true},
		"a former host reports":    {unchecked(api.Status{Guest: api.GuestStatus{GuestHolder: holder, Reports: []api.GuestReport{{}}}}), about(condition.GuestIOErrors), false},
		"the guest was retired":    {unchecked(api.Status{}), about(condition.GuestIOErrors), true},
	} {
		if c.survey.At = now; c.survey.Covers(c.about) != c.want {
			t.Errorf("%s: want %v", name, c.want)
		}
	}
}
