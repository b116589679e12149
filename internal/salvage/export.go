package salvage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/vfs"
	"tidemark/internal/guest/record"
	"tidemark/internal/store"
	"tidemark/internal/transfer/diskfile"
)

// Request says what to export.
type Request struct {
	Options
	Image    events.ImageName
	Copy     string // the copy's folder; empty: the one that the node serves
	Guest    string // one of [GuestParts], if Image is a guest's record; empty: the image itself
	File     string
	Replace  bool
	Progress func(done, total uint64)
}

// GuestParts returns the parts of a guest's record that can be exported.
func GuestParts() []string { return []string{"definition", "nvram", "tpm"} }

// Result describes the file that an export has written. The file's content is exact unless Problems lists a doubt.
type Result struct {
	Image
	File      string   `json:"file"`
	Replayed  uint64   `json:"replayed"`        // entries
	Unchecked uint64   `json:"unchecked_bytes"` // they have no checksums
	Bad       []Range  `json:"bad"`             // they fail their checksums, or cannot be read
	Omitted   []Range  `json:"omitted"`         // known writes to them were not replayed
	Notes     []string `json:"notes"`           // on what the folder cannot show
}

// Export writes an image, a snapshot, or a part of a guest's record from a stopped node's data folder to a file. It
// copies the image as of the last checkpoint, and then replays later writes from the journal. Doubts about the content
// are listed in the result, and are not errors. After an error, no file is left.
func (f *Folder) Export(ctx context.Context, r Request) (Result, error) {
	if err := f.checkOutput(r.File); err != nil {
		return Result{}, err
	}
	s, err := f.find(r.Image.DirectoryName, r.Copy)
	if err != nil {
		return Result{}, err
	}
	defer s.close()
	if err := s.survey(ctx); err != nil {
		return Result{}, err
	}
	p, err := s.plan(ctx, r.Image, r.Options)
	if err != nil {
		return Result{}, err
	}

	target, err := diskfile.Create(ctx, r.File, diskfile.TargetConfig{
		Size: p.Size, Replace: r.Replace, Advanced: func(done uint64) { r.Progress(done, p.Size) },
	})
	if err != nil {
		return Result{}, err
	}
	defer target.Close()

	x := &export{plan: p}
	if r.Guest != "" {
		err = x.guest(ctx, r.Guest, target)
	} else if err = x.copy(ctx, target.Write); err == nil {
		err = target.Amend(ctx, func(file vfs.File) error { return x.replay(ctx, file) })
	}
	if err != nil {
		return Result{}, err
	}
	return x.result(s, r.File), target.Commit(ctx, p.Size)
}

// export is a plan that is being carried out.
type export struct {
	*plan
	replayed, unchecked     uint64
	bad, rewritten, omitted ranges
}

// result builds the report of a finished export: its counts, its bad ranges, and notes on what may be missing. s is the
// copy in which the image was looked up. For a local image, that differs from x.from, the second store that holds the
// content.
func (x *export) result(s *source, file string) Result {
	r := Result{
		File:      file,
		Replayed:  x.replayed,
		Unchecked: x.unchecked,
		// If the node was killed, a block that was being written may not match its checksum. The replay writes such blocks
		// again, so the ranges that it has rewritten do not count as bad.
		Bad:     x.bad.without(x.rewritten),
		Omitted: x.omitted.merged(),
		Notes:   []string{},
	}
	if len(r.Bad) > 0 {
		x.problemf("the bad ranges fail their checksums, and have the bytes that were found, or zeroes if none could be read")
	}
	if lost := x.from.store.LostChecksums(); len(lost) > 0 && x.unchecked > 0 {
		x.problemf("files of checksums are lost: %s", strings.Join(lost, ", "))
	}

	note := func(applies bool, text string) {
		if applies {
			r.Notes = append(r.Notes, text)
		}
	}
	live := x.view.Snapshot == 0 // the export is of the image itself, and not of a snapshot
	note(x.unchecked > 0, quantity.Size(x.unchecked)+" have no checksums, and were not checked")
	note(x.Time == 0, "the time of the last write is unknown, because the journal here does not have that write")
	note(live && s.promotedOver() != "", s.promotedOver())
	note(live && s.role() != Primary, "this copy is not known to be the primary, which may have later writes")
	note(live && s.absent, "the folder has no journal of this copy; if the site has other nodes, they may have later writes")
	r.Image = x.Image
	return r
}

// copy passes the image's data, as of the copy's last checkpoint, to write, in ascending order. It records the blocks
// that are damaged in x.bad, and counts the bytes that have no checksum in x.unchecked.
func (x *export) copy(ctx context.Context, write func(ctx context.Context, p []byte, off uint64) error) error {
	reader := x.from.store.Reader()
	buf := make([]byte, x.objectSize)
	take := func(off uint64, p []byte, checks []store.BlockCheck) error {
		for i, check := range checks {
			at := off + uint64(i)*store.BlockSize
			length := min(store.BlockSize, x.Size-at)
			// An unproven block is one that no checksum confirms, not even a provisional one.
			unproven := check.State == store.BlockUnproven && !check.Provisional
			// If such a block does have a checksum, the block fails it. A running node would still serve the block, but it is
			// either damaged or holds a part of a lost write, so it is reported as bad.
			failsChecksum := unproven && check.Sum.Valid()
			if check.State == store.BlockBad || failsChecksum {
				x.bad.add(at, length)
			} else if unproven {
				x.unchecked += length
			}
		}
		return write(ctx, p[:min(uint64(len(p)), x.Size-off)], off)
	}

	for from := uint64(0); from*x.objectSize < x.Size; { // from is the index of an object
		index, ok, err := reader.NextObject(x.view, from)
		if err = cmp.Or(err, ctx.Err()); err != nil || !ok {
			return err
		}
		if err := reader.Inspect(x.view, index, buf, take); err != nil {
			return err
		}
		from = index + 1
	}
	return nil
}

// disk is what a replay writes to.
type disk interface {
	io.WriterAt
	PunchHole(off, length int64) error
}

// replay applies to d the image's writes that the journal has after the checkpoint, up to x.Position. It records the
// ranges of later writes in x.omitted. It does nothing for a snapshot, or if the journal has no writes to the image.
func (x *export) replay(ctx context.Context, d disk) error {
	if x.view.Snapshot != 0 || !x.from.written[x.view.Image] {
		return nil
	}
	again, err := x.from.read(ctx, func(e entry) error {
		switch image, offset, length, ok := events.Range(e.Event); {
		case !ok || image != x.view.Image:
		case e.position > x.Position:
			x.omitted.add(offset, length)
		case offset > x.Size || length > x.Size-offset:
			x.stop(e.position-1, e.time, "an entry lies beyond the end of the image")
		default:
			x.replayed++
			if len(x.bad) > 0 { // a damaged range that the replay overwrites is not reported as bad
				x.rewritten.add(offset, length)
			}
			return repeat(d, e.Event, int64(offset), int64(length))
		}
		return nil
	})
	if again.end.Position < x.Position {
		x.stop(again.end.Position, again.end.Time, "the journal could not be read a second time")
	}
	return err
}

// repeat applies one journal event that changes data, such as a write or a discard, to the given range of d.
func repeat(d disk, event events.Event, offset, length int64) (err error) {
	var data []byte
	switch e := event.(type) {
	case events.Discarded, events.Zeroed:
		return d.PunchHole(offset, length)
	case events.Written:
		data = e.Data
	case events.CompareWritten: // it has an entry only if the comparison succeeded
		data = e.Data
	case events.PatternWritten:
		repeats := int(min(length, events.PayloadMax))/len(e.Pattern) + 1
		data = bytes.Repeat(e.Pattern, repeats)
	default:
		return fmt.Errorf("replay %T: %w", e, errors.ErrUnsupported)
	}

	// Only a pattern is shorter than its range, and is then written again and again.
	for done := int64(0); done < length && err == nil; done += int64(len(data)) {
		_, err = d.WriteAt(data[:min(int64(len(data)), length-done)], offset+done)
	}
	return err
}

// guest exports one part of a protected guest's record, which is stored in an image: its "definition", "nvram" or
// "tpm". It rebuilds the image in memory, parses the record, and writes the part to target. It sets x.Size to the
// length of the part.
func (x *export) guest(ctx context.Context, part string, target *diskfile.Target) error {
	if x.Size != record.ImageBytes {
		return fault.New(fault.Corrupt, "%s does not have the size of a guest's record", x.Image.Image)
	}
	image := make(memoryDisk, x.Size)
	writeToMemory := func(_ context.Context, p []byte, off uint64) error {
		copy(image[off:], p)
		return nil
	}
	if err := x.copy(ctx, writeToMemory); err != nil {
		return err
	}
	if err := x.replay(ctx, image); err != nil {
		return err
	}

	r, err := record.Read(ctx, image)
	if err != nil && len(x.Problems) > 0 {
		return fault.New(fault.Corrupt, "%w; %s", err, strings.Join(x.Problems, "; "))
	}
	if err != nil {
		return err
	}
	if r.Phase != record.Protected {
		x.problemf("the guest's phase is %q, so its current disks may be outside Tidemark", r.Phase)
	}

	parts := map[string][]byte{"definition": []byte(r.Definition), "nvram": r.Firmware.NVRAM, "tpm": r.Firmware.TPM}
	content := parts[part]
	x.Size = uint64(len(content))
	if x.Size == 0 {
		return fault.New(fault.NotFound, "the record of guest %s has no %s", r.Name, part)
	}
	return target.Write(ctx, content, 0)
}

// memoryDisk is a [disk] and a [record.Reader].
type memoryDisk []byte

func (m memoryDisk) WriteAt(p []byte, off int64) (int, error) { return copy(m[off:], p), nil }
func (m memoryDisk) PunchHole(off, length int64) error        { clear(m[off:][:length]); return nil }

func (m memoryDisk) ReadAt(_ context.Context, p []byte, off uint64) error {
	copy(p, m[off:])
	return nil
}
