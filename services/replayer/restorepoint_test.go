package replayer

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/api"
	"tidemark/internal/fault"
	"tidemark/internal/sitetest"
)

// A copy has dropped the restore point that its primary goes back to. It is delayed, and not set to resync by itself.
func TestCopyWithoutTheRestorePointFetchesWhatDiffers(t *testing.T) {
	t.Parallel()
	const differs = jobImageSize / 2
	east, west := written(t)
	west.follow()
	west.sameAs(east)
	want := east.read("vms/prod/disk0")
	must[api.NamedMoment](east, api.MarkSet, api.MarkRequest{Name: "before"})
	mistake := make([]byte, differs)
	_, _ = rand.NewChaCha8([32]byte{9}).Read(mistake)
	east.write("disk0", mistake, 0)
	west.sameAs(east)
	old := west.follower.followers.Get(west.id).standing.copy().Replica
	if err := old.Past().Drop([]events.Position{old.Past().Mark("before").Position}); err != nil {
		t.Fatal(err)
	}
	west.set(events.DirectoryConfigured{Delay: time.Hour})
	west.restart(0)

	must[api.Job](east, api.PastRestore, api.RestoreRequest{At: api.Moment{Mark: "before"}})
	east.job(events.JobRestore, events.JobIsConcluded)
	sitetest.Eventually(t, "west has received the restore", func() bool { return west.status().Safe.Same(east.status().Position) })
	if job := must[api.Job](west, api.JobInfo, api.JobRequest{}); job.Type != events.JobFirstSync {
		t.Fatalf("before the restore is due: %+v", job)
	}

	west.set(events.DirectoryConfigured{SyncRate: crawl})
	job := west.job(events.JobResync, events.JobIsRunning)
	if err := west.say(events.JobCancel); fault.CodeOf(err) != fault.Busy {
		t.Errorf("a cancel, though the old copy cannot go on: %v", err)
	}
	west.restart(0)
	west.job(events.JobResync, events.JobIsRunning)
	west.limit(0)
	west.sameAs(east)
	if !bytes.Equal(west.read("vms/prod/disk0"), want) {
		t.Error("the copy is not restored")
	}
	if job = must[api.Job](west, api.JobInfo, api.JobRequest{ID: job.ID}); job.Ending != events.JobCompleted {
		t.Errorf("%+v", job)
	}
	west.toldOnce(events.JobFirstSync, events.JobResync)
	if failed := west.notes(events.Failed); len(failed) > 0 {
		t.Errorf("it has failed: %q", failed)
	}
	var travelled int
	if _, err := fmt.Sscanf(west.notes(events.ResyncEnded)[0], "by itself: %d bytes", &travelled); err != nil || travelled > differs*3/2 {
		t.Errorf("%d bytes travelled where %d differ: %v", travelled, differs, err)
	}
}
