package replayer

import (
	"bytes"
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

// crawl is a rate at which nothing that is larger than a burst ends while a test runs.
const crawl = 1

// job waits until the newest job of the directory is of a type and in a state.
func (p *party) job(t events.JobType, state events.JobState) (job api.Job) {
	p.t.Helper()
	sitetest.Eventually(p.t, string(t)+" is "+string(state), func() bool {
		var err error
		job, err = ask(p, api.JobInfo, api.JobRequest{})
		return err == nil && job.Type == t && job.State == state
	})
	if (job.Cur == job.End) != (job.Ending == events.JobCompleted) || job.Cur > job.End {
		p.t.Errorf("%+v has come to %d of %d", job, job.Cur, job.End)
	}
	return job
}

// ends demands that a job ends, and how.
func (p *party) ends(job api.Job, ending events.JobEnding) api.Job {
	p.t.Helper()
	ended := p.job(job.Type, events.JobIsConcluded)
	if ended.ID != job.ID || ended.Ending != ending {
		p.t.Fatalf("%s should be %s: %+v", job.ID, ending, ended)
	}
	return ended
}

func (p *party) say(verb events.JobVerb) error {
	_, err := ask(p, api.JobControl, api.JobVerbRequest{Verb: verb})
	return err
}

// toldOnce demands that listeners were told once of the beginning and the end of each job that is listed.
func (p *party) toldOnce(types ...events.JobType) {
	p.t.Helper()
	var listed []events.JobType
	for _, job := range must(p, api.JobList, api.ImageRequest{}) {
		if job.Type.OfCopy() {
			listed = append(listed, job.Type)
		}
	}
	began, ended := p.notes(events.JobBegan), p.notes(events.JobEnded)
	if !slices.Equal(listed, types) || len(began) != len(types) || len(ended) != len(types) {
		p.t.Errorf("want %v: %v are listed, %q began, %q ended", types, listed, began, ended)
	}
}

// restart has a new process follow.
func (p *party) restart(resync uint64) {
	p.t.Helper()
	p.restartFollower()
	p.acquire(resync, false)
}

const jobImageSize = 4 << 20

// written returns a pair whose primary has an image, and whose other site does not follow yet.
func written(t *testing.T) (east, west *party) {
	t.Helper()
	east, west = newPair(t)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: jobImageSize})
	east.overwrite(1)
	return east, west
}

func (p *party) overwrite(seed byte) {
	p.t.Helper()
	data := make([]byte, jobImageSize)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(data)
	p.write("disk0", data, 0)
}

// slowResync returns a pair of which west is being resynced, and will be for long.
func slowResync(t *testing.T) (east, west *party, job api.Job) {
	t.Helper()
	east, west = written(t)
	west.follow()
	west.sameAs(east)
	west.stopFollowing()
	east.overwrite(2)
	west.limit(crawl)
	west.restart(1)
	return east, west, west.job(events.JobResync, events.JobIsRunning)
}

func TestFirstSyncIsOneJobOverPauseAndRestart(t *testing.T) {
	t.Parallel()
	east, west := written(t)
	west.limit(crawl)
	west.restart(0)
	job := west.job(events.JobFirstSync, events.JobIsRunning)
	if job.End < jobImageSize || job.Bandwidth != crawl {
		t.Errorf("%+v", job)
	}
	if shown := west.status().Jobs; len(shown) != 1 || shown[0].ID != job.ID {
		t.Errorf("the status shows %+v", shown)
	}
	if err := west.say(events.JobCancel); err == nil || !strings.Contains(err.Error(), "mirror remove") {
		t.Errorf("cancel: %v", err)
	}
	if err := west.say(events.JobPivot); fault.CodeOf(err) != fault.Busy {
		t.Errorf("pivot: %v", err)
	}
	west.set(events.DirectoryConfigured{Paused: true})
	west.restart(0)
	west.job(events.JobFirstSync, events.JobIsPaused)
	west.set(events.DirectoryConfigured{})
	west.ends(job, events.JobCompleted)
	west.sameAs(east)
	west.restart(0)
	west.toldOnce(events.JobFirstSync)
}

func TestResyncIsOneJobOverARestart(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west, job := slowResync(t)
	west.restart(1)
	west.job(events.JobResync, events.JobIsRunning)
	west.limit(0)
	west.ends(job, events.JobCompleted)
	west.sameAs(east)
	west.toldOnce(events.JobFirstSync, events.JobResync)
}

// A process dies after it has recorded that the new copy takes the place, before or after the copy knows it.
func TestResyncThatDiedWhileItWasDecided(t *testing.T) {
	t.Parallel()
	east, west, job := slowResync(t)
	dieDecided := func() {
		dir := west.follower.followers.Get(west.id).Dir
		west.stopFollowing()
		record, err := dir.LoadCopyJobs(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		last := &record.Jobs[len(record.Jobs)-1]
		last.Decided, last.Ending = true, ""
		if err := dir.Token.Publish(t.Context(), record); err != nil {
			t.Fatal(err)
		}
		west.restart(1)
	}
	dieDecided()
	west.job(events.JobResync, events.JobIsRunning)
	west.limit(0)
	west.sameAs(east)
	dieDecided()
	west.ends(job, events.JobCompleted)
}

func TestCancelledResyncLeavesTheOldCopyForGood(t *testing.T) {
	t.Parallel()
	east, west, job := slowResync(t)
	want := west.read("vms/prod/disk0")
	west.set(events.DirectoryConfigured{Paused: true})
	west.job(events.JobResync, events.JobIsPaused)
	if err := west.say(events.JobCancel); err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "what was prepared is gone", func() bool { return !west.beside() })
	west.restart(1)
	west.ends(job, events.JobCancelled)
	if !bytes.Equal(west.read("vms/prod/disk0"), want) {
		t.Error("the old copy has changed")
	}
	west.set(events.DirectoryConfigured{})
	west.sameAs(east)
	west.toldOnce(events.JobFirstSync, events.JobResync)
}

func TestCancelledResyncDoesNotComeBackByItself(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := disconnectedWest(t)
	east.overwrite(2)
	west.set(events.DirectoryConfigured{AutoResync: true, SyncRate: crawl})
	job := west.job(events.JobResync, events.JobIsRunning)
	// The resync has registered west again, so the old copy could follow on, and the cancel would be spent.
	west.set(events.DirectoryConfigured{AutoResync: true, SyncRate: crawl, Paused: true})
	sitetest.Eventually(t, "west is paused", west.standsStill)
	if err := west.say(events.JobCancel); err != nil {
		t.Fatal(err)
	}
	must(east, api.JournalDisconnect, api.JournalFollowerRequest{Follower: "west.node"})
	west.set(events.DirectoryConfigured{AutoResync: true, SyncRate: crawl})
	sitetest.Eventually(t, "west stays disconnected", west.shows(follow.Disconnected, "its resync was cancelled"))
	west.ends(job, events.JobCancelled)
	west.limit(0)
	west.resync(1, false)
	west.sameAs(east)
	west.toldOnce(events.JobFirstSync, events.JobResync, events.JobResync)
}

func TestPromotionEndsAResync(t *testing.T) {
	t.Parallel()
	_, west, job := slowResync(t)
	west.release()
	west.own(events.TagForced)
	sitetest.Eventually(t, "listeners are told unasked", func() bool { return len(west.notes(events.JobEnded)) == 2 })
	west.ends(job, events.JobCancelled)
	west.toldOnce(events.JobFirstSync, events.JobResync)
}

func TestVerificationIsAJob(t *testing.T) {
	t.Parallel()
	east, west := written(t)
	west.follow()
	west.sameAs(east)
	answer := make(chan error, 1)
	start := func() api.Job {
		west.limit(crawl)
		sitetest.Eventually(t, "the rate is known", func() bool { return west.follower.directories.Settings(west.id).SyncRate == crawl })
		go func() {
			_, err := west.verify(false, nil)
			answer <- err
		}()
		return west.job(events.JobVerify, events.JobIsRunning)
	}

	job := start()
	west.set(events.DirectoryConfigured{Paused: true})
	sitetest.Eventually(t, "west is paused", west.standsStill)
	west.job(events.JobVerify, events.JobIsPaused)
	west.set(events.DirectoryConfigured{})
	if err := <-answer; err != nil {
		t.Errorf("paused and resumed: %v", err)
	}
	if ended := west.ends(job, events.JobCompleted); ended.End != jobImageSize {
		t.Errorf("%d bytes", ended.End)
	}

	job = start()
	if err := west.say(events.JobCancel); err != nil {
		t.Fatal(err)
	}
	if err := <-answer; err == nil || !strings.Contains(err.Error(), "cancelled") {
		t.Errorf("cancelled: %v", err)
	}
	west.ends(job, events.JobCancelled)

	// A process that is killed records and notes nothing more.
	f := west.follower.followers.Get(west.id)
	west.stopFollowing()
	record, err := f.Dir.LoadCopyJobs(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	record.Begin(events.JobVerify, events.InstantOf(time.Now()))
	if err := f.Dir.Token.Publish(t.Context(), record); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		west.restart(0)
		if job := west.job(events.JobVerify, events.JobIsConcluded); job.Ending != events.JobFailed || job.Error == "" {
			t.Errorf("killed: %+v", job)
		}
	}
	west.toldOnce(events.JobFirstSync, events.JobVerify, events.JobVerify, events.JobVerify)
}

func TestFirstSyncIsOneJobOverAChangeOfNode(t *testing.T) {
	t.Parallel()
	east, west := written(t)
	west.limit(crawl)
	west.restart(0)
	job := west.job(events.JobFirstSync, events.JobIsRunning)
	west.stopFollowing()
	west.at.Node.Name, west.at.Node.Data, west.at.Node.Incarnation = "n2", sitetest.Folder(t), "inc-2"
	west.limit(0)
	west.restartFollower()
	_, err := west.follower.Acquire(t.Context(), &events.AcquireRequested{
		Operation: "6", Directory: west.id, Role: events.Slave, Epoch: 3, Pool: "vms", Path: "/prod", Elsewhere: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	west.ends(job, events.JobCompleted)
	west.sameAs(east)
	west.toldOnce(events.JobFirstSync)
}
