package repo

import (
	"cmp"
	"context"
	"fmt"
)

// WriteFunc takes the chunks of an image, concurrently and in any order. It must not keep p. At a moment of a
// continuous backup, it may get a range as zeroes first, and later with its data.
type WriteFunc func(ctx context.Context, p []byte, offset uint64) error

// Read calls write with the chunks of an image of a backup. All other ranges are zeroes. The caller tells the meter what
// to expect. Read ends at the first loss, which [IsLost] matches, and records damage as [Repository.Verify] does.
func (r *Repository) Read(ctx context.Context, id string, image Image, meter Meter, write WriteFunc) error {
	return r.Salvage(ctx, id, image, meter, write, nil)
}

// Salvage calls write with the chunks of an image of the backup id, and continues past data that are lost. It calls
// lose with the lost ranges in ascending order. For a moment of a continuous backup, the ranges of the base come first,
// and then those of the later changes. If [IsLost] matches the error, everything else has been written, and the damage
// is recorded. If lose is nil, the first loss ends the reading.
func (r *Repository) Salvage(
	ctx context.Context, id string, image Image, meter Meter, write WriteFunc, lose func(offset, length uint64),
) error {
	in, _ := r.inspect(ctx) // a restore must work even if the records of known damage cannot be read
	work := reading{inspection: in, image: image, meter: meter, write: write, lose: lose}
	var err error
	if image.Overlay != nil {
		// A moment builds on a whole backup, its base. Damage that is found in the moment is recorded for that backup.
		id = image.Overlay.Base
		err = work.runOverlaid(ctx)
	} else {
		err = work.run(ctx)
	}

	err = r.unlessRemoved(ctx, id, err)
	if IsLost(err) {
		b, _ := r.getHead(ctx, backupsFolder+id, id) // if this fails, the damage is recorded with only the backup's ID
		b.ID = id
		in.condemn(ctx, b, fmt.Errorf("image %s: %w", image.Names[0], err))
	}
	return err
}

// reading is the reading of an image.
type reading struct {
	*inspection
	image Image
	meter Meter
	write WriteFunc
	lose  func(offset, length uint64) // nil if a loss ends it
}

// endsWith reports whether an error ends the reading. Only a salvage goes on, and only after a loss.
func (r reading) endsWith(err error) bool { return err != nil && (r.lose == nil || !IsLost(err)) }

// run reads the image's chunks, following its list of chunks one stored part at a time. It returns the error that has
// ended the reading, or else the first loss that a salvage has passed over. If a part of the list is lost, the whole
// range between the neighbouring parts counts as lost, because nothing else tells where the image had data.
func (r reading) run(ctx context.Context) (loss error) {
	end := uint64(0) // of the last part that could be read
	inGap := false   // a part after that one is lost
	for _, name := range r.image.Lists {
		entries, err := r.getPart(ctx, name)
		if len(entries) > 0 {
			if inGap {
				r.lose(end, entries[0].offset-end)
			}
			last := entries[len(entries)-1].offset
			end = last + r.chunkLength(r.image.Size, last)
			inGap = false
			err = r.readPart(ctx, entries)
		} else if err != nil {
			inGap = true
		}
		if r.endsWith(err) {
			return err
		}
		loss = cmp.Or(loss, err)
	}
	if inGap {
		r.lose(end, r.image.Size-end)
	}
	return loss
}

// readPart reads the chunks that the entries name, and passes them to r.write. A salvage reports lost chunks to r.lose,
// and goes on. readPart returns the error that ends the reading, or else the first loss.
func (r reading) readPart(ctx context.Context, entries []entry) error {
	defer r.record(ctx)
	losses := make([]error, len(entries))
	err := inParallel(ctx, entries, func(ctx context.Context, i int, e entry) error {
		losses[i] = r.readEntry(ctx, r.image, e, r.meter, func(p []byte) error { return r.write(ctx, p, e.offset) })
		if r.endsWith(losses[i]) {
			return losses[i]
		}
		return nil
	})
	if err != nil {
		return err
	}
	for i, e := range entries {
		if losses[i] != nil {
			r.lose(e.offset, r.chunkLength(r.image.Size, e.offset))
		}
	}
	return cmp.Or(losses...)
}

// readEntry reads and checks one chunk of an image, and calls use with its content. It waits until the meter admits the
// chunk, and counts it as done afterwards.
func (in *inspection) readEntry(ctx context.Context, image Image, e entry, meter Meter, use func([]byte) error) error {
	length := in.chunkLength(image.Size, e.offset)
	if err := meter.Admit(ctx, length); err != nil {
		return err
	}
	defer meter.Done(length)
	return in.useEntry(ctx, e, use)
}

// useEntry reads and checks the chunk of an entry, and calls use with its content.
func (in *inspection) useEntry(ctx context.Context, e entry, use func([]byte) error) error {
	return in.withChunk(ctx, func(buffer []byte) error {
		content, err := in.getChunk(ctx, e.chunk, buffer, in.onDamage)
		if err != nil {
			return fmt.Errorf("at byte %d: %w", e.offset, err)
		}
		return use(content)
	})
}

// runOverlaid reads an image at a moment of a continuous backup, and passes its data to r.write. The image consists of
// a base (a whole backup) and an overlay of later changes, whose data are in objects called packs. runOverlaid first
// writes the base, with zeroes in the changed ranges, and then the changes. So it fetches each pack only once, and the
// writer may skip zeroes. It returns the error that has ended the reading, or else the first loss.
func (r reading) runOverlaid(ctx context.Context) error {
	overlay := r.image.Overlay
	base := r
	base.image.Size = overlay.BaseSize
	base.write = func(ctx context.Context, p []byte, offset uint64) error {
		if offset >= r.image.Size {
			return nil
		}
		end := min(offset+uint64(len(p)), r.image.Size)
		for rest := overlay.Extents.From(offset); len(rest) > 0 && rest[0].From < end; rest = rest[1:] {
			e := rest[0].clip(offset, end)
			clear(p[e.From-offset : e.To-offset])
		}
		return r.write(ctx, p[:end-offset], offset)
	}
	loss := base.run(ctx)
	if r.endsWith(loss) {
		return loss
	}

	// Both slices are indexed by [Extent].Pack, in which 0 stands for zeroes.
	byPack := make([]Extents, len(overlay.Packs)+1)
	losses := make([]error, len(overlay.Packs)+1)
	for _, e := range overlay.Extents {
		byPack[e.Pack] = append(byPack[e.Pack], e)
	}
	err := inParallel(ctx, overlay.Packs, func(ctx context.Context, i int, name string) error {
		pack := i + 1
		losses[pack] = r.readPack(ctx, name, byPack[pack])
		if r.endsWith(losses[pack]) {
			return losses[pack]
		}
		return nil
	})
	if err != nil {
		return err
	}

	for _, e := range overlay.Extents {
		if losses[e.Pack] != nil {
			r.lose(e.From, e.To-e.From)
		}
	}
	return cmp.Or(loss, cmp.Or(losses...))
}

// readPack fetches a pack, an object with changed data of a continuous backup, and passes the data of the given extents
// to r.write.
func (r reading) readPack(ctx context.Context, name string, extents Extents) error {
	length := uint64(0)
	for _, e := range extents {
		length += e.To - e.From
	}
	if err := r.meter.Admit(ctx, length); err != nil {
		return err
	}
	defer r.meter.Done(length)
	return r.withChunk(ctx, func(buffer []byte) error {
		content, err := r.getPack(ctx, name, buffer)
		if err != nil {
			return err
		}
		return inParallel(ctx, extents, func(ctx context.Context, _ int, e Extent) error {
			if uint64(e.At)+e.To-e.From > uint64(len(content)) {
				return damaged(name, "it is too short")
			}
			return r.write(ctx, content[e.At:][:e.To-e.From], e.From)
		})
	})
}
