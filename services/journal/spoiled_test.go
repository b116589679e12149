package journal

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// spoiledAt is the offset of the block that [jobRig.spoilFirstLayer] makes bad.
const spoiledAt = 2 * store.BlockSize

// spoilFirstLayer changes a block in the directory's oldest layer. No other copy could repair it.
func (r *jobRig) spoilFirstLayer() {
	r.t.Helper()
	wantNil(r.t, r.d.opened.Applier.Drain(r.t.Context()))
	file, err := os.OpenFile(filepath.Join(r.d.dir.Folder(), "layers", "1.img"), os.O_WRONLY, 0)
	wantNil(r.t, err)
	wantNil(r.t, second(file.WriteAt([]byte("spoiled!"), spoiledAt+100)), file.Close())
}

// demandOnlySpoiled checks that an image has the content want, except for the spoiled block, which cannot be read.
func demandOnlySpoiled(t *testing.T, st *store.Store, name string, want []byte) {
	t.Helper()
	image, _ := st.Lookup(name)
	got := make([]byte, store.BlockSize)
	for at := 0; at < len(want); at += len(got) {
		_, err := image.ReadAt(got, int64(at))
		if at == spoiledAt && !errors.Is(err, syscall.EIO) || at != spoiledAt && (err != nil || !bytes.HasPrefix(want[at:], got)) {
			t.Fatalf("the block at %d of %s is not as expected: %v", at, name, err)
		}
	}
}

func TestJobsCarryABadBlockAlong(t *testing.T) {
	t.Parallel()
	for kind, image := range map[events.JobType]string{events.JobCommit: "disk0", events.JobFlatten: "clone"} {
		t.Run(string(kind), func(t *testing.T) {
			r := newJobRig(t)
			planned := copyingJobs(4 * piece)[kind](r)
			r.spoilFirstLayer()
			r.ends(r.begin(planned.request, planned.body(api.Pacing{})), events.JobCompleted)
			demandOnlySpoiled(t, r.d.opened.Store, image, planned.after[image])
		})
	}
}

// No entry can say that a block is bad. So a restore cannot repeat a partial write onto one, whereas a clone can.
func TestHistoryWithABadBlock(t *testing.T) {
	r := newJobRig(t)
	create(t, r.d, "disk0", 4*piece)
	r.put("disk0", 0, 1)
	r.keepHistory()
	r.put("disk0", 1, 2)
	before, contentBefore := r.now(), r.content("disk0")
	r.write("disk0", spoiledAt+1000, []byte("a part"))
	after, contentAfter := r.now(), r.content("disk0")
	r.put("disk0", 0, 3)
	present := r.all()
	r.spoilFirstLayer()

	job := r.ends(r.begin(api.PastRestore, api.RestoreRequest{At: after}), events.JobFailed)
	if !strings.Contains(job.Error.String(), "8192 of image disk0") || !strings.Contains(job.Error.String(), "clone --at") {
		t.Errorf("the restore failed with %q", job.Error)
	}
	r.shows(present)

	const into = "0123456789abcde0"
	r.do(api.PastClone, api.PastCloneRequest{Into: into, Name: events.DirectoryName{Pool: "vms", Path: "/drill"}, Node: r.at.Node.Name, Position: after.Position})
	clone, err := store.Open(vfs.OS(), r.at.Node.ReplicaDir(into))
	wantNil(t, err)
	defer func() { wantNil(t, clone.Close()) }()
	if damage := clone.Integrity().Damaged(); len(damage) != 1 {
		t.Errorf("the clone knows the damage %+v", damage)
	}
	demandOnlySpoiled(t, clone, "disk0", contentAfter)

	r.restore(before)
	wantNil(t, r.d.opened.Applier.Drain(t.Context()))
	demandOnlySpoiled(t, r.d.opened.Store, "disk0", contentBefore)
}

func TestImageWithABadBlockDoesNotBecomeLocal(t *testing.T) {
	r := newJobRig(t)
	create(t, r.d, "disk0", 4*piece)
	r.put("disk0", 0, 1)
	content := r.content("disk0")
	r.spoilFirstLayer()
	r.refused(fault.Internal, "checksum", api.ImageFeature, api.ImageFeatureRequest{Image: "disk0", Feature: events.FeatureLocal, Enabled: true})
	demandOnlySpoiled(t, r.d.opened.Store, "disk0", content)
	r.write("disk0", spoiledAt, content[spoiledAt:][:store.BlockSize])
	r.feature("disk0", events.FeatureLocal, true)
	r.shows(contents{"disk0": content})
}
