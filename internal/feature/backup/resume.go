package backup

import (
	"context"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/feature/fill"
	"tidemark/internal/job"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// receiptKey is the metadata that a resumable restore gives an image once its data are safe: the backup's ID, a space,
// and the image's own UUID. The UUID voids it in clones and other copies of the metadata.
const receiptKey = "tidemark.restored-from"

// target is an image of the directory that a restore is to fill.
type target struct {
	uuid            string
	names, features []string
	restoredFrom    string // the backup in its receipt, or ""
}

func (t target) isDraft() bool { return slices.ContainsFunc(t.names, repo.IsDraft) }

// draftOf returns the temporary name that the restore of a backup has given the image, or "".
func (t target) draftOf(id string) string {
	name, _ := lists.Find(t.names, func(name string) bool { return strings.HasSuffix(name, repo.DraftSuffix(id)) })
	return name
}

// isFinished reports whether a restore has given the image a name under which a guest may have used it.
func (t target) isFinished() bool { return t.restoredFrom != "" && t.hasFinalName() }

// hasFinalName reports whether the image has a name other than the temporary one of a restore.
func (t target) hasFinalName() bool { return !t.isDraft() || len(t.names) > 1 }

// targetsIn returns the images of a store. For an image that a resumable restore has written, it includes the ID of the
// backup, from the receipt that the restore has put in the image's metadata.
func targetsIn(st *store.Store) []target {
	return lists.Map(st.Images(), func(info store.ImageInfo) target {
		t := target{uuid: st.Identity().ImageUUID(info.ID), names: info.Names, features: info.Features}
		if image, ok := st.Image(info.ID); ok {
			id, uuid, _ := strings.Cut(image.Metadata()[receiptKey], " ")
			// A receipt names the image that it was written for, and does not count in the metadata of any other image.
			if uuid == t.uuid && repo.IsID(id) {
				t.restoredFrom = id
			}
		}
		return t
	})
}

// restoredFrom returns the ID of the backup with which a directory began, or "".
func restoredFrom(present []target) string {
	t, _ := lists.Find(present, target.isFinished)
	return t.restoredFrom
}

// checkTarget checks whether the backup id may be restored into a directory that has the images present. done means
// that the directory is restored already, and an error means that the directory must be left alone. ownBackup says that
// the backup was made of this very directory, for example by a schedule after an earlier restore. The directory then
// counts as restored, although it came from another backup.
func checkTarget(present []target, id string, ownBackup bool) (done bool, _ error) {
	const remedy = "it is left as it is; name another pool to restore beside it"
	from := restoredFrom(present)
	namingUnfinished := from != "" && slices.ContainsFunc(present, func(t target) bool { return t.draftOf(from) != "" })
	switch {
	case from == id:
		return !namingUnfinished, nil
	case from != "" && ownBackup && !namingUnfinished:
		return true, nil
	case from != "":
		return false, fault.New(fault.Exists, "the directory was restored from another backup, %.60s: %s", from, remedy)
	}
	if own, ok := lists.Find(present, target.hasFinalName); ok {
		return false, fault.New(fault.Exists, "the directory has an image %s that this command has not restored: %s", own.names[0], remedy)
	}
	return false, nil
}

// Resume serves [api.BackupResume]. It starts a restore that continues where earlier jobs have stopped. If such a job
// is running, it returns that job, and if the directory is restored already, it reports Done.
func (r *Runner) Resume(ctx context.Context, request api.BackupResumeRequest) (out api.BackupResumed, err error) {
	// Look for a running job before looking at the images. In the other order, a job could end in between, and the
	// images would seem unfinished with no job at work on them.
	for _, j := range r.Jobs.Open() {
		if j.Type == events.JobBackupRestore && j.Backup.ID == request.ID && j.Backup.Resumable {
			return api.BackupResumed{Job: j}, nil
		}
	}
	r.mu.Lock()
	o := r.opening
	r.mu.Unlock()
	switch {
	case o == nil:
		return out, job.ClosedError(r.cfg.Directory)
	case o.Primary == nil:
		return out, fault.New(fault.Exists, "the directory is a replica at this site: promote it, or name another pool to restore beside it")
	}
	if err := o.Primary.Settled(ctx); err != nil {
		return out, err
	}

	ownBackup := request.History == o.Store.Identity().History
	out.Done, err = checkTarget(targetsIn(o.Store), request.ID, ownBackup)
	if err != nil || out.Done || request.DryRun {
		return out, err
	}
	out.Job, err = r.restore(ctx, api.BackupRestoreRequest{Repo: request.Repo, ID: request.ID, Bandwidth: request.Bandwidth}, true)
	return out, err
}

// remainder is what is left to do of a restore.
type remainder struct {
	images   []repo.Image
	whole    map[string]target // by temporary name: those of images that lack only features and names
	obsolete []string          // the names or UUIDs of the drafts to remove
}

// remainderOf returns what is left to do to restore b into a directory that has the images present. A restore first
// writes all images as drafts, under temporary names, and then gives them their final names. Complete drafts of b are
// kept. Other drafts are listed for removal if their backup's ID is in known, and are an error otherwise.
func remainderOf(b repo.Backup, present []target, known []string) (remainder, error) {
	rest := remainder{whole: map[string]target{}}
	// With ownBackup false, a directory that was restored from another backup is always an error.
	if done, err := checkTarget(present, b.ID, false); done || err != nil {
		return rest, err
	}

	naming := restoredFrom(present) != "" // an earlier job had written all images, and had begun to name them
	drafts := map[string]bool{}
	for _, t := range present {
		draft := t.draftOf(b.ID)
		drafts[draft] = true
		switch {
		case naming && draft == "": // nothing is left to do for this image
		case t.restoredFrom == b.ID:
			rest.whole[draft] = t
		case len(t.names) == 1 && slices.ContainsFunc(known, func(id string) bool { return t.draftOf(id) != "" }):
			rest.obsolete = append(rest.obsolete, t.uuid)
		default:
			return rest, fault.New(fault.Exists,
				"the directory has an image %s, of no backup in this repository: remove it, or name another pool", t.names[0])
		}
	}

	// Once the naming has begun, an image without a draft has its final name already, or a user has removed it.
	rest.images = slices.DeleteFunc(slices.Clone(b.Images), func(image repo.Image) bool {
		return naming && !drafts[temporaryName(b.ID, image)]
	})
	return rest, nil
}

// findRemainder compares a backup with the directory as it is now, and records in r what is left to do.
func (r *restoration) findRemainder(ctx context.Context, b repo.Backup) (err error) {
	if err := r.Settled(ctx); err != nil {
		return err
	}
	var known []string
	if len(r.store.Images()) > 0 {
		known, err = r.from.RestorableIDs(ctx, b.Directory)
		if err != nil {
			return err
		}
	}
	r.remainder, err = remainderOf(b, targetsIn(r.store), known)
	return err
}

// planRemainder finds what earlier jobs have left to do of a resumable restore, and tells the progress meter the size
// of the images that are still to be written.
func (r *restoration) planRemainder(ctx context.Context, b repo.Backup) error {
	err := r.findRemainder(ctx, b)
	for _, image := range r.images {
		if r.whole[temporaryName(r.id, image)].uuid == "" {
			r.meter.Expect(image.Bytes)
		}
	}
	return err
}

// withReceipt adapts the description of an image to a resumable restore. The image gets a receipt: metadata that tells
// a later job that the image's data are complete. The data, features and names that an earlier job has given the image
// are skipped.
func (r *restoration) withReceipt(image fill.Image) fill.Image {
	without := func(all, some []string) []string {
		return slices.DeleteFunc(slices.Clone(all), func(one string) bool { return slices.Contains(some, one) })
	}
	written := r.whole[image.Temporary("")] // zero unless an earlier job has written the image
	image.Written = written.uuid
	image.Features = without(image.Features, written.features)
	image.Names = slices.Concat(image.Names[:1], without(image.Names[1:], written.names))
	image.Receipt = func(uuid string) (key, value string) { return receiptKey, r.id + " " + uuid }
	return image
}
