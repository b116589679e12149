package backup

import (
	"context"
	"fmt"
	"os"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/host/repair"
	"tidemark/internal/proto/hints"
	"tidemark/internal/store"
)

// errRestoring means that a shipper waits. It is no failure.
var errRestoring = prose.Errorf("it waits for the end of a restore, because no guest has seen the states in between: `%s`", hints.Command("job", "list"))

// restoreAround returns the restore that had begun, and not ended, at an applied position.
func restoreAround(st *store.Store, at events.Position) (store.Job, bool) {
	return st.Jobs().Find(func(j store.Job) bool {
		if j.Intent.Type != events.JobRestore {
			return false
		}
		return j.ID() < at && (j.Open() || at < j.Concluded.Position)
	})
}

// cut returns a consistent view of the images, with the blocks that have changed since b's last upload. The spool keeps
// the old content of blocks that guests overwrite while the view is open. cut fails with [errRestoring] if the view
// shows a half-finished restore. It checks that after taking the view, because a restore may begin at any time.
func (s *shipper) cut(b *branch, spool *spool) (*store.Cut, error) {
	cut, err := b.tracker.Cut(spool)
	if err != nil {
		return nil, err
	}
	if _, inside := restoreAround(s.opened.Store, cut.Mark.Position); inside {
		// false means that the changes were not stored, so the next cut has them again.
		cut.Close(false)
		return nil, errRestoring
	}
	return cut, nil
}

// headOf returns the description of a backup of a cut, which is a consistent view of the directory's images. The
// schedule's name is appended to Writer. A finished backup discards the unfinished backups of the same writer, so
// without that suffix an ordinary backup would discard a base that is still being uploaded.
func (s *shipper) headOf(cut *store.Cut) repo.Backup {
	st := s.opened.Store
	head := repo.Backup{
		Directory: s.cfg.Directory.String(), Site: s.cfg.Site, Writer: s.cfg.Writer + "/" + s.plan.Name, Label: s.plan.Name,
		Position: cut.Mark.Position, Time: cut.Mark.Time, Continuous: repo.Continuous{Chain: cut.Mark.Chain},
		Ancestry: ancestryOf(st, cut.Mark.Position), Schedules: s.opened.recordedSchedules(),
		Omitted: lists.Map(cut.Omitted, func(info store.ImageInfo) string { return info.Name }),
	}
	head.OmittedWhy = whyOmitted(head.Omitted, cut.Omitted)
	for _, image := range cut.Images {
		info := image.Info
		head.Images = append(head.Images, repo.Image{
			Names: namesOf(info), Size: info.Size, ObjectSize: info.ObjectSize, Features: info.Features, Metadata: image.Metadata,
			UUID: st.Identity().ImageUUID(info.ID),
		})
	}
	return head
}

// changesOf returns, for each image of a cut (a consistent view of the images), the changed ranges and a function that
// reads them.
func (s *shipper) changesOf(cut *store.Cut) []repo.Change {
	return lists.Map(cut.Images, func(image *store.CutImage) repo.Change {
		content := cutContent{image: image, repairs: s.opened.Repairs}
		read := func(ctx context.Context, p []byte, offset uint64) error {
			// Nothing before the end of this range is read again, so the cut need not save those blocks any longer.
			defer image.Release(offset + uint64(len(p)))
			return content.ReadAt(ctx, p, offset)
		}
		return repo.Change{Kept: image.Kept, Data: image.Data(), Holes: image.Holes(), Read: read}
	})
}

// cutContent implements [repo.Content] for a base.
type cutContent struct {
	image    *store.CutImage
	repairs  *repair.Repairer
	previous string // what stands for a snapshot in the previous base
	since    events.Position
}

func (c cutContent) NextData(offset uint64) (uint64, error) { return c.image.NextData(offset), nil }

func (c cutContent) Knows(snapshot string) bool { return snapshot == c.previous }

func (c cutContent) Changed(snapshot string, offset, length uint64) bool {
	return !c.Knows(snapshot) || c.image.ChangedSince(c.since, offset, length)
}

// Checksums is constant, because a shipper names no previous base after a repair.
func (cutContent) Checksums(context.Context, string) string { return "cut" }

func (c cutContent) ReadAt(ctx context.Context, p []byte, offset uint64) error {
	return c.repairs.Read(ctx, func() error { return c.image.ReadAt(p, offset) })
}

// spool implements [store.Spool] by a file without a name, which the first write creates. It keeps the old content of
// the blocks that guests overwrite during an upload.
type spool struct {
	*os.File // not of package vfs, which may close a file, and open it again by name
	folder   string
	disks    *diskspace.Disks
}

func (r *Runner) newSpool() *spool { return &spool{folder: r.cfg.Folder, disks: r.cfg.Disks} }

// WriteAt saves blocks in the spool's temporary file, which it creates at the first call. It fails if the disk has no
// room for background work.
func (s *spool) WriteAt(p []byte, offset int64) (int, error) {
	err := s.disks.FitsBackground(uint64(len(p)))
	if err == nil && s.File == nil {
		if s.File, err = os.CreateTemp(s.folder, "spool-"); err == nil {
			err = os.Remove(s.Name())
		}
	}
	if err != nil {
		return 0, fmt.Errorf("keep the blocks that guests overwrite during an upload: %w", err)
	}
	defer s.disks.Wrote(len(p))
	return s.File.WriteAt(p, offset)
}

func (s *spool) close() {
	if s.File != nil {
		_ = s.Close() // its content is no longer needed
		s.disks.Freed()
	}
}
