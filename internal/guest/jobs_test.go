package guest

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/proto/api"
)

func TestFollowingTarget(t *testing.T) {
	t.Parallel()
	for target, want := range map[string]string{"vda": "vdb", "vdc": "vdd", "vdd": "vde", "sdz": "sdaa", "vdaz": "vdba", "xvdzz": "xvdaaa", "nvme0n9": "nvme0n10"} {
		if got := followingTarget(target); got != want {
			t.Errorf("%s follows %s, want %s", got, target, want)
		}
	}
}

func TestNVMeDiskGetsNoErrorPolicy(t *testing.T) {
	t.Parallel()
	d := runningWeb(t, `policies="vda=stop"`, `<driver error_policy="stop"/><target bus="nvme"/>`)
	if text := withPolicy(d.text, policyStop); strings.Contains(text, "error_policy") || strings.Contains(text, "vda=") {
		t.Errorf("qemu would refuse %s", text)
	}
}

func TestReconnectingDiskSurvivesOnlyARestart(t *testing.T) {
	t.Parallel()
	d := runningWeb(t, `policies="none"`, `<source><reconnect delay="300"/></source>`)
	needed, err := reloadState{domain: d, state: hypervisor.Running}.needsReload(false)
	if !needed || err != nil || d.exposedAtRestart() {
		t.Errorf("needs a reload: %t, %v; exposed at a restart: %t", needed, err, d.exposedAtRestart())
	}
}

func TestPauseOfSCSIDiskIsNoError(t *testing.T) {
	t.Parallel()
	for bus, isError := range map[string]bool{"scsi": false, "virtio": true} {
		files, d := localFiles(t.TempDir()), runningWeb(t, `policies="none"`, `<target bus="`+bus+`"/>`)
		// The second reading is that of a restarted watcher.
		for _, onlyPauses := range []bool{true, false} {
			if err := files.noteCounts(t.Context(), d, map[string]uint64{"virtio-disk0": 3}, onlyPauses); err != nil {
				t.Fatal(err)
			}
		}
		if _, noted := files.notedErrors(d.UUID); noted != isError {
			t.Errorf("%s: an error is noted: %t", bus, noted)
		}
	}
}

func TestGuestWithADiskOutsideCannotMigrate(t *testing.T) {
	t.Parallel()
	d := runningWeb(t, "", "")
	if why := d.keepsFromMigrating(hypervisor.Running); !strings.Contains(why, "vdb") {
		t.Errorf("the reason is %q", why)
	}
	d.Disks = d.Disks[1:]
	if d.keepsFromMigrating(hypervisor.Running) != "" || d.keepsFromMigrating(hypervisor.Paused) == "" {
		t.Error("only the running guest may migrate")
	}
}

func TestUnprotectedDomainsAreNamedWithinASitesBounds(t *testing.T) {
	t.Parallel()
	domains := []watched{{domain: runningWeb(t, "", "")}}
	for i := range 60 {
		domains = append(domains, watched{domain: domain{Name: fmt.Sprintf("test domain %02d", i), UUID: fmt.Sprint(i)}})
	}
	domains[1].Metadata.Excluded = &struct{}{}

	var names []string
	for _, note := range unprotectedNotes(domains, map[string]home{"1": {}}) { // the guest 1 has left protection
		if note.Condition != api.NoteUnprotected || len(note.Detail) > noteBytesMax {
			t.Errorf("a site would not keep %v", note)
		}
		names = append(names, strings.Split(note.Detail.String(), "/")...)
	}
	if len(names) != 58 || names[0] != "test domain 02" {
		t.Errorf("the notes name %q", names)
	}
}

func TestGuestIsApartOnlyIfThisMachineLacksThePrimary(t *testing.T) {
	t.Parallel()
	var n nearRoles
	now := time.Now()
	later := now.Add(2 * apartMin)
	n.note(nearCopy{"vms/web", "west"}, events.Slave, now)
	if n.areReplicas("vms/web", now) || !n.areReplicas("vms/web", later) || n.areReplicas("vms/db", later) {
		t.Error("only web is apart, and only after a while")
	}
	n.note(nearCopy{"vms/web", "east"}, events.Master, now)
	if n.areReplicas("vms/web", later) {
		t.Error("web is apart, although its primary is on this machine too")
	}
}

func TestLiveMoveSettlesOnlyWhatIsSafe(t *testing.T) {
	t.Parallel()
	for remains, refusal := range map[migrationRemains]string{
		{sourcePaused: true}: "",
		{sourcePaused: true, activeHere: true, inTransitHere: true, toldHere: true}:      "",
		{sourcePaused: true, activeHere: true, toldHere: true}:                           "",
		{sourcePaused: true, toldHere: true}:                                             "may have run here",
		{sourcePaused: true, permittedHere: true}:                                        "may have run here",
		{sourcePaused: true, activeHere: true, inTransitHere: true, permittedHere: true}: "away from this host",
	} {
		if err := remains.check("web"); (err == nil) != (refusal == "") || !strings.Contains(fmt.Sprint(err), refusal) {
			t.Errorf("%+v: %v", remains, err)
		}
	}
}

func TestRepeatedRollbackKeepsItsMoment(t *testing.T) {
	t.Parallel()
	notes := []string{targetNote("20m ago", events.At(3, 7)), keptPrefix + "1"}
	if at, found := notedTarget(notes, "20m ago"); !found || at != events.At(3, 7) {
		t.Errorf("a repetition goes to %s", at)
	}
	_, another := notedTarget(notes, "30m ago")
	if _, later := notedTarget(notes[:1], "20m ago"); later || another {
		t.Errorf("the moment is also that of a later rollback (%t), or of another target (%t)", later, another)
	}
}
