//go:build medium || long

package jobs_test

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// These tests do the same to a qemu-storage-daemon and to a site. They pin what qemu says, and demand of the site the
// same events and the same content, but for the differences that are named.

const (
	twinBytes = 8 << 20
	twinWrite = 64 << 10
	// The guest writes once while the job is ready, and once after its end.
	whileReady, afterEnd = 6 << 20, 7 << 20
)

// heardAs translates qemu's events into those of a site. A site reports no intermediate states, and names the ending,
// which with qemu must be inferred from the requests.
func heardAs(told []string, ending events.JobEnding) (ours []string) {
	for _, event := range told {
		switch event {
		case "running":
			ours = append(ours, "job_created")
		case "BLOCK_JOB_READY":
			ours = append(ours, "job_ready")
		case "BLOCK_JOB_COMPLETED", "BLOCK_JOB_CANCELLED":
			ours = append(ours, string(ending))
		}
	}
	return ours
}

// demandTold waits for the end of qemu's job, and fails the test unless it has told this, and the site the like.
func (q *storageDaemon) demandTold(s *harness.Site, dir, sequence string, ending events.JobEnding) {
	q.t.Helper()
	q.awaitEvent("null")
	if got := strings.ReplaceAll(strings.Join(q.told, " "), "BLOCK_JOB_", ""); got != sequence {
		q.t.Fatalf("qemu has told %q, want %q", got, sequence)
	}
	harness.AwaitJobEvents(dir, heardAs(q.told, ending), s)
}

func demandAlike(t *testing.T, what string, qemu, ours []byte) {
	t.Helper()
	if !bytes.Equal(qemu, ours) {
		t.Errorf("%s differs from qemu's", what)
	}
}

// overlayTwins returns a daemon with base <- top, and makes the same of the image base and its clone top.
func overlayTwins(t *testing.T, s *harness.Site, dir string) *storageDaemon {
	t.Helper()
	s.CreateImage(dir+"/base", fmt.Sprint(twinBytes))
	s.Put(dir+"/base", 0, harness.Filled(1, 2<<20))
	s.Must("snap", "create", dir+"/base@s")
	s.Must("snap", "protect", dir+"/base@s")
	s.Must("clone", dir+"/base@s", dir+"/top")
	s.Put(dir+"/top", 1<<20, harness.Filled(2, 2<<20))
	return startStorageDaemon(t, twinBytes, [2]string{"base", "write -P 1 0 2M"}, [2]string{"top", "write -P 2 1M 2M"})
}

// chainTwins returns a daemon with base <- mid <- top, and makes the same of the image top and its snapshots.
func chainTwins(t *testing.T, s *harness.Site, dir string) *storageDaemon {
	t.Helper()
	s.CreateImage(dir+"/top", fmt.Sprint(twinBytes))
	s.Put(dir+"/top", 0, harness.Filled(1, 2<<20))
	s.Must("snap", "create", dir+"/top@base")
	s.Put(dir+"/top", 1<<20, harness.Filled(2, 2<<20))
	s.Must("snap", "create", dir+"/top@mid")
	s.Put(dir+"/top", 2<<20, harness.Filled(3, 2<<20))
	return startStorageDaemon(t, twinBytes,
		[2]string{"base", "write -P 1 0 2M"}, [2]string{"mid", "write -P 2 1M 2M"}, [2]string{"top", "write -P 3 2M 2M"})
}

func TestCommitBesideQemu(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.Need(t, "qemu-storage-daemon", "qemu-img", "qemu-io")
	east := harness.StartSite(t, "east")
	for name, run := range map[string]func(t *testing.T, s *harness.Site, dir string){
		"complete": activeEnd{
			events.JobPivoted,
			[]string{"pivot"},
			"block-job-complete", "",
			"created running ready READY waiting pending COMPLETED concluded null", true, true,
		}.run,
		"soft-cancel": activeEnd{
			events.JobStopped,
			[]string{"cancel"},
			"block-job-cancel", "",
			"created running ready READY waiting pending COMPLETED concluded null", true, false,
		}.run,
		"force-cancel": activeEnd{
			events.JobAbandoned,
			[]string{"cancel", "--force"},
			"block-job-cancel", `, "force": true`,
			"created running ready READY aborting CANCELLED concluded null", false, false,
		}.run,
		"intermediate":          intermediateBesideQemu,
		"cancel-before-the-end": cancelBesideQemu,
		"bad-speed":             badSpeedBesideQemu,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			run(t, east.In(t), "vms/"+name)
		})
	}
}

// activeEnd is a way to end an active commit that is ready.
type activeEnd struct {
	ending         events.JobEnding
	verb           []string
	command, force string
	sequence       string
	first, second  bool // which of the guest's writes the base has in the end
}

func (e activeEnd) run(t *testing.T, s *harness.Site, dir string) {
	q := overlayTwins(t, s, dir)
	theirs, ours := q.exports().Dial("top"), s.Dial(dir+"/top")
	defer harness.HangUp(theirs)
	defer harness.HangUp(ours)
	write := func(at uint64) {
		if a, b := theirs.WriteAt(t.Context(), harness.Filled(9, twinWrite), at, true), ours.WriteAt(t.Context(), harness.Filled(9, twinWrite), at, true); a != nil || b != nil {
			t.Fatalf("the guest's write: qemu says %v, the site %v", a, b)
		}
	}
	q.must("block-commit", `{"job-id": "j", "device": "top"}`)
	q.awaitEvent("BLOCK_JOB_READY")
	s.MustUnused("commit", dir+"/top", "--active", "--wait")
	write(whileReady)
	q.must(e.command, `{"device": "j"`+e.force+`}`)
	s.Must(slices.Concat([]string{"job"}, e.verb, []string{dir + "/top"})...)
	q.demandTold(s, dir, e.sequence, e.ending)
	write(afterEnd)

	base, qemus := harness.ContentOf(s, dir+"/base"), q.content("base")
	if first, second := base[whileReady] != 0, base[afterEnd] != 0; first != e.first || second != e.second {
		t.Errorf("of the guest's writes the base has the first: %v, the second: %v", first, second)
	}
	if e.ending == events.JobAbandoned { // whether qemu has copied it yet is chance; ours is exactly as of ready
		clear(qemus[whileReady:][:twinWrite])
	}
	demandAlike(t, "the base", qemus, base)
	guests := [2][]byte{make([]byte, twinBytes), make([]byte, twinBytes)}
	if a, b := theirs.ReadAt(t.Context(), guests[0], 0), ours.ReadAt(t.Context(), guests[1], 0); a != nil || b != nil {
		t.Fatalf("the guest's read: qemu says %v, the site %v", a, b)
	}
	demandAlike(t, "what the guest reads", guests[0], guests[1])
}

// The merged layer has the name of the base in qemu, and that of the top here: a snapshot never changes its content.
func intermediateBesideQemu(t *testing.T, s *harness.Site, dir string) {
	q := chainTwins(t, s, dir)
	q.must("block-commit", `{"job-id": "j", "device": "top", "top-node": "mid", "base-node": "base"}`)
	s.Must("commit", dir+"/top", "--top", "mid", "--base", "base", "--delete")
	q.demandTold(s, dir, "created running waiting pending COMPLETED concluded null", events.JobCompleted)
	demandAlike(t, "the merged layer", q.content("base"), harness.ContentOf(s, dir+"/top@mid"))
	demandAlike(t, "the image", harness.ContentOf(q.exports(), "top"), harness.ContentOf(s, dir+"/top"))
	s.AwaitLayers(dir, 2)
}

// An active commit is ready at once here, so the job that is cancelled on its way is an intermediate one. qemu leaves
// its base polluted; ours is as it was.
func cancelBesideQemu(t *testing.T, s *harness.Site, dir string) {
	q := chainTwins(t, s, dir)
	before := harness.CatalogueOf(s, dir)
	q.must("block-commit", `{"job-id": "j", "device": "top", "top-node": "mid", "base-node": "base", "speed": 1}`)
	s.MustUnused("commit", dir+"/top", "--top", "mid", "--base", "base", "--delete", "--bandwidth", crawl)
	q.must("block-job-cancel", `{"device": "j"}`)
	if job := harness.Query[api.Job](s, "job", "cancel", dir+"/top"); job.Cur >= job.End {
		t.Errorf("it seems to have come to its end: %+v", job)
	}
	q.demandTold(s, dir, "created running aborting CANCELLED concluded null", events.JobCancelled)
	demandAlike(t, "the image", harness.ContentOf(q.exports(), "top"), harness.ContentOf(s, dir+"/top"))
	s.DemandCatalogue(dir, before)
}

func badSpeedBesideQemu(t *testing.T, s *harness.Site, dir string) {
	q := overlayTwins(t, s, dir)
	if q.execute("block-commit", `{"job-id": "j", "device": "top", "speed": -1}`) == "" {
		t.Error("qemu takes a negative speed")
	}
	if r := s.Run("commit", dir+"/top", "--active", "--bandwidth=-1"); r.Code != 2 {
		t.Errorf("want a usage error: %s", r)
	}
	q.demandTold(s, dir, "created null", "")
	if jobs := harness.Query[[]api.Job](s, "job", "list", dir); len(jobs) > 0 {
		t.Errorf("a job is left: %+v", jobs)
	}
}
