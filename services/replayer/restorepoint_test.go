package replayer

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/services/replayer/internal/follow"
)

// restoredWithoutThePoint returns a pair whose primary has gone back to a restore point that the other site has dropped,
// over a mistake of half the image. That site has received the restore, and is not set to resync by itself.
func restoredWithoutThePoint(t *testing.T, settings events.DirectoryConfigured) (east, west *party, before, mistaken []byte) {
	t.Helper()
	east, west = written(t)
	west.follow()
	west.sameAs(east)
	before = east.read("vms/prod/disk0")
	must(east, api.MarkSet, api.MarkRequest{Name: "before"})
	mistake := make([]byte, jobImageSize/2)
	_, _ = rand.NewChaCha8([32]byte{9}).Read(mistake)
	east.write("disk0", mistake, 0)
	mistaken = east.read("vms/prod/disk0")
	west.sameAs(east)
	old := west.follower.followers.Get(west.id).Status.Copy().Store
	if err := old.RestorePoints().Drop([]events.Position{old.RestorePoints().Mark("before").Position}); err != nil {
		t.Fatal(err)
	}
	// Else the layers that the source has gone back to are still there, and a resync has nothing to fetch.
	sitetest.Eventually(t, "what the point kept apart is merged", func() bool {
		_, err := old.Compactor().Compact(t.Context())
		return err == nil && len(old.Layers()) == 1
	})
	west.set(settings)
	west.restart(0)

	must(east, api.PastRestore, api.RestoreRequest{At: api.PointInTime{Mark: "before"}})
	east.job(events.JobRestore, events.JobIsConcluded)
	if settings.Delay == 0 {
		west.job(events.JobResync, events.JobIsRunning)
	} else {
		sitetest.Eventually(t, "west has received the restore", func() bool { return west.status().Safe.Same(east.status().Position) })
	}
	return east, west, before, mistaken
}

// The primary is lost before the resync has ended, or begun. Force gives the directory as it was before the restore.
func TestCopyWithoutTheRestorePointIsPromotedByForce(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for name, settings := range map[string]events.DirectoryConfigured{"resyncing": {SyncRate: crawl}, "delayed": {Delay: time.Hour}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			east, west, _, mistaken := restoredWithoutThePoint(t, settings)
			east.stopOwner()
			west.release()
			_, err := west.owner.Acquire(t.Context(), &events.AcquireRequested{
				Directory: west.id, Role: events.Master, Pool: "vms", Path: "/prod", Promote: events.TagPromoted,
			})
			if fault.CodeOf(err) != fault.Busy || !strings.Contains(err.Error(), "--force") {
				t.Errorf("an orderly promotion: %v", err)
			}
			west.own(events.TagForced)
			sitetest.Eventually(t, "the restore has failed", func() bool {
				return slices.ContainsFunc(must(west, api.JobList, api.ImageRequest{}), func(j api.Job) bool {
					return j.Type == events.JobRestore && j.State == events.JobIsConcluded && j.Ending == events.JobFailed
				})
			})
			if !bytes.Equal(west.read("vms/prod/disk0"), mistaken) {
				t.Error("the image is not what it was before the restore")
			}
			if told := west.notes(events.JournalReset); len(told) != 1 {
				t.Errorf("what was given up: %q", told)
			}
			west.overwrite(3)
			west.restartOwner()
			west.own("")

			east.restartOwner()
			east.release()
			east.acquire(1, false)
			east.sameAs(west)
		})
	}
}

func TestCopyWithoutTheRestorePointFetchesWhatDiffers(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	const differs = jobImageSize / 2
	east, west, want, _ := restoredWithoutThePoint(t, events.DirectoryConfigured{Delay: time.Hour})
	if job := must(west, api.JobInfo, api.JobRequest{}); job.Type != events.JobFirstSync {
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
	if job = must(west, api.JobInfo, api.JobRequest{ID: job.ID}); job.Ending != events.JobCompleted {
		t.Errorf("%+v", job)
	}
	west.toldOnce(events.JobFirstSync, events.JobResync)
	if failed := west.notes(events.Failed); len(failed) > 0 {
		t.Errorf("it has failed: %q", failed)
	}
	var travelled int
	if _, err := fmt.Sscanf(west.notes(events.ResyncEnded)[0], "by itself: %d bytes", &travelled); err != nil || travelled < differs || travelled > differs*3/2 {
		t.Errorf("%d bytes travelled where %d differ: %v", travelled, differs, err)
	}
}

// A new replica's journal begins after all restore points. The primary sets the next one as soon as the first sync has
// ended, and the delay holds that back.
func TestHistoryOfNewReplicaBeginsWithTheNextRestorePoint(t *testing.T) {
	t.Parallel()
	east, west := written(t)
	keep := 48 * time.Hour
	must(east, api.PastSet, api.PastSetRequest{Keep: &keep})
	east.overwrite(2)
	west.configure(time.Hour)
	stop := meanwhile(t, func(int) {
		if past, err := ask(west, api.PastInfo, api.Nothing{}); err == nil && past.Reaches != nil {
			t.Errorf("the history is said to reach back to %v", past.Reaches.Position)
		}
	})
	west.follow()
	west.replaying()
	stop()
	_, err := ask(west, api.PastFind, api.PointInTime{})
	if fault.CodeOf(err) != fault.NotFound || !strings.Contains(err.Error(), "begins with the next restore point here") {
		t.Errorf("the present, before that point: %v", err)
	}

	west.configure(0)
	sitetest.Eventually(t, "the present can be reached", func() bool {
		_, err := ask(west, api.PastFind, api.PointInTime{})
		return err == nil
	})
}

// A forced promotion discards such a restore and all later entries, so that copy must not confirm any flush after it.
func TestCopyConfirmsNothingAfterARestoreThatItHasNotApplied(t *testing.T) {
	t.Parallel()
	_, west, _, _ := restoredWithoutThePoint(t, events.DirectoryConfigured{Delay: time.Hour})
	for _, when := range []string{"received", "opened again"} {
		if word := west.confirmation(); word.Unfit != api.UnfitRestoring || word.Safe != (events.Mark{}) {
			t.Errorf("%s: %+v", when, word)
		}
		west.restart(0)
	}
}

func TestCopyConfirmsAgainAfterARestoreThatItHasApplied(t *testing.T) {
	t.Parallel()
	east, west := written(t)
	west.follow()
	west.sameAs(east)
	must(east, api.MarkSet, api.MarkRequest{Name: "before"})
	must(east, api.PastRestore, api.RestoreRequest{At: api.PointInTime{Mark: "before"}})
	east.job(events.JobRestore, events.JobIsConcluded)
	sitetest.Eventually(t, "all is confirmed", func() bool { return west.confirmation().Safe.Same(east.status().Position) })
}

// confirmation returns what the site's copy would tell a synchronous primary now.
func (p *party) confirmation() api.Confirmation {
	f := p.follower.followers.Get(p.id)
	return (&follow.Session{Parts: f.Parts, Copy: f.Status.Copy(), Source: &follow.Source{}}).Confirmation(true)
}
