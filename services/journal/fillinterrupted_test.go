package journal

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// fillRig has the content of [restoreInHalves] in a snapshot and in a backup too. Each way fills the image a with it.
type fillRig struct {
	*scheduleRig
	data   []byte
	backup string
	source api.CopySource
}

func newFillRig(t *testing.T) *fillRig {
	t.Helper()
	r := &fillRig{data: bytes.Repeat(pattern(1, 4096), 2), scheduleRig: newScheduleRig(t, func(r *scheduleRig) {
		guarded(t, r.at, r.cut.guard, nil)
		r.repositories = emptyVault(t)
	})}
	r.write("a", 0, r.data)
	r.snap("", "s")
	r.backup = r.ends(r.begin(api.BackupCreate, api.BackupRequest{Repo: "vault", Snapshot: "s"}), events.JobCompleted).ID
	r.do(api.ImageRename, api.ImageNameRequest{Image: "a", NewName: "source"})
	r.source = api.CopySource{Directory: r.d.dir.ID, Content: must(t, r.at, r.d, api.ContentInfo, api.ContentName{Image: "source", Snapshot: "s"})}
	return r
}

// made returns the names of the images other than the source.
func (r *fillRig) made() (names []string) {
	for _, image := range must(r.t, r.at, r.d, api.ImageList, api.Nothing{}) {
		if image.Image != "source" {
			names = append(names, image.Image)
		}
	}
	return names
}

// await waits for the end of a job, and cancels it after meanwhile unless that is nil.
func (r *fillRig) await(job api.Job, meanwhile func()) {
	if meanwhile == nil {
		_, _ = r.wait(job) // as far as it gets
		return
	}
	meanwhile()
	r.say(job, events.JobCancel)
	r.ends(job, events.JobCancelled)
}

func TestInterruptedFillLeavesNoHalfImage(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for name, way := range map[string]struct {
		temporary string
		// fill returns when it has ended. If meanwhile is not nil, it calls that while it writes, and then cancels.
		fill func(r *fillRig, bandwidth uint64, meanwhile func())
		// tidy deals with the image that a crash has left.
		tidy func(r *fillRig, leftover string)
	}{
		"clone": {"a.cloning-", func(r *fillRig, bandwidth uint64, meanwhile func()) {
			if cloned, err := r.d.opened.clones.Copy(r.t.Context(), api.ImageCopyRequest{Image: "a", From: &r.source, Bandwidth: bandwidth}); err == nil {
				r.await(*cloned.Job, meanwhile)
			}
		}, func(r *fillRig, _ string) {
			sitetest.Eventually(r.t, "the leftover is removed", func() bool { return len(r.made()) == 0 })
		}},
		"backup restore": {"a.restoring-", func(r *fillRig, bandwidth uint64, meanwhile func()) {
			request := api.BackupRestoreRequest{Repo: "vault", ID: r.backup, Image: "a", Bandwidth: bandwidth}
			if job, err := call(r.t, r.at, r.d, api.BackupRestore, request); err == nil {
				r.await(job, meanwhile)
			}
		}, func(*fillRig, string) {}}, // the next restore replaces it
		"trash restore": {"a.restoring", func(r *fillRig, _ uint64, meanwhile func()) {
			ctx, cancel := context.WithCancel(r.d.opened.operations.Context())
			defer cancel()
			_ = restoreInHalves(ctx, r.d, "a", func() error {
				if meanwhile != nil {
					meanwhile()
					cancel()
				}
				return nil
			})
		}, func(r *fillRig, leftover string) { r.do(api.ImageRemove, api.ImageRequest{Image: leftover}) }},
	} {
		t.Run(name, func(t *testing.T) {
			r := newFillRig(t)
			cancelAfter := func(f func(temporary string)) {
				way.fill(r, crawl, func() {
					sitetest.Eventually(t, "the image is created", func() bool { return len(r.made()) == 1 })
					f(r.made()[0])
				})
			}
			cancelAfter(func(temporary string) { r.snap(temporary, "half") })
			wantListed(t, r.at, r.d, "source source@s")
			cancelAfter(func(temporary string) { r.do(api.ImageRename, api.ImageNameRequest{Image: temporary, NewName: "mine"}) })
			r.do(api.ImageRemove, api.ImageRequest{Image: "mine"}) // what a user has named stays

			for n, crashed := int64(1), true; crashed; n++ {
				crashed = r.crashAt(n, func() { way.fill(r, 0, nil) })
				if made := r.made(); len(made) == 1 && strings.HasPrefix(made[0], way.temporary) {
					way.tidy(r, made[0])
				}
				if crashed && !slices.Contains(r.made(), "a") {
					way.fill(r, 0, nil)
				}
				if made := r.made(); !slices.Equal(made, []string{"a"}) || !bytes.HasPrefix(r.content("a"), r.data) {
					t.Fatalf("after a crash at message %d there are %q, want a whole image a", n, made)
				}
				r.do(api.ImageRemove, api.ImageRequest{Image: "a"})
			}
		})
	}
}

// crashAt ends the owner at the n-th message that work logs, and starts another. It reports whether work got that far.
func (r *fillRig) crashAt(n int64, work func()) bool {
	r.cut.refused = r.d.dir.Cancel
	r.cut.arm(n)
	work()
	crashed := r.cut.seen.Load() >= n
	r.stop()
	r.cut.arm(0)
	r.open()
	return crashed
}
