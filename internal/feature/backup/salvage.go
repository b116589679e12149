package backup

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// losses are what a salvage could not read. The job has room only for the first ranges, so the log gets all.
type losses struct {
	log     *slog.Logger
	cause   error // of the first
	skipped error // see [repo.Backup]
	bytes   uint64
	ranges  []api.LostRange
	open    api.LostRange // the last, which may still grow
}

// add records that a range of an image could not be read, and joins the range to the previous one if they touch. The
// ranges of an image must be added in ascending order.
func (l *losses) add(image string, offset, length uint64) {
	if l.open.Image != image || l.open.Offset+l.open.Length != offset {
		l.flush()
		l.open = api.LostRange{Image: image, Offset: offset}
	}
	l.open.Length += length
	l.bytes += length
}

// flush ends l.open, the lost range that add has been extending. It logs that range, and appends it to l.ranges unless
// that list is full.
func (l *losses) flush() {
	if l.open.Length == 0 {
		return
	}
	l.log.Warn("a salvage has left a range as zeroes", "image", l.open.Image, "offset", l.open.Offset, "length", l.open.Length)
	if len(l.ranges) < api.LostRangesMax {
		l.ranges = append(l.ranges, l.open)
	}
	l.open = api.LostRange{}
}

// err returns the error of a salvage that has come to its end, or nil if nothing was lost.
func (l *losses) err() error {
	switch {
	case l.cause == nil && l.skipped == nil:
		return nil
	case l.cause == nil:
		return fault.New(fault.Corrupt, "the images are restored, but %w", l.skipped)
	case l.skipped != nil:
		return fault.New(fault.Corrupt, "the images are restored, but %d bytes read as zeroes (%w), and %w", l.bytes, l.cause, l.skipped)
	}
	return fault.New(fault.Corrupt, "the images are restored, but %d bytes are lost, and read as zeroes; the first cause: %w",
		l.bytes, l.cause)
}

// read reads an image from the backup, and passes its data to write. In a salvage, which restores whatever is readable,
// lost data are no error: their ranges and the first cause are recorded in r.lost.
func (r *restoration) read(ctx context.Context, image repo.Image, write repo.WriteFunc) error {
	if !r.salvage {
		return r.from.Read(ctx, r.id, image, r.meter, write)
	}
	defer r.lost.flush()
	lose := func(offset, length uint64) { r.lost.add(image.Names[0], offset, length) }
	err := r.from.Salvage(ctx, r.id, image, r.meter, write, lose)
	if !repo.IsLost(err) {
		return err
	}
	if r.lost.cause == nil {
		r.lost.cause = fmt.Errorf("image %s: %w", image.Names[0], err)
	}
	return nil
}

// reportLoss handles a restore that has found data of its backup lost. It emits an event, adds the lost ranges to the
// job, and checks which other backups share the damage. It returns the job's error, which is loss with advice. known
// says that the backup's damage was recorded before, so the event is not repeated.
func (r *Runner) reportLoss(ctx context.Context, j *task, work *restoration, known bool, loss error) error {
	name := j.repository.name
	verify := hints.Command("backup", "verify", "--repo", name)
	if !known {
		r.cfg.Emit(name, events.BackupDamaged, fmt.Sprintf("found by a restore; %s: %v", work.id, loss))
	}
	described := *j.Describe().Backup
	described.Lost = work.lost.ranges
	described.LostBytes = work.lost.bytes
	j.setBackup(&described)
	if err := work.from.Survey(ctx); err != nil && ctx.Err() == nil {
		r.cfg.Log.Warn("other backups were not checked for the damage that a restore has found", "error", err, "see", verify)
	}

	switch {
	case work.salvage:
		return loss
	case work.resumable:
		return prose.Errorf("%w; add --skip-damaged for the last whole backup or moment, or restore all that is readable with `%s`", loss,
			hints.Command("backup", "restore", work.id, r.cfg.Directory.String(), "--salvage", "--repo", name))
	case errors.Is(loss, repo.ErrArchived):
		return fmt.Errorf("%w; until then, --salvage restores the rest", loss)
	}
	return prose.Errorf("%w; add --salvage to restore all that is readable, or look for a whole backup with `%s`", loss, verify)
}
