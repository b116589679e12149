package repo

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"iter"

	"golang.org/x/sync/errgroup"

	"tidemark/internal/base/lists"
)

// Change is how an image differs from what it was at a [Tip].
type Change struct {
	// Kept is how many bytes of the earlier content still count: none of a new image, and at most its size.
	Kept uint64
	// Data and Holes yield offsets and lengths, ascending. Holes read as zeroes.
	Data, Holes iter.Seq2[uint64, uint64]
	// Read fills p with a part of Data. Calls ascend, and begin at multiples of 4 KiB if the ranges do.
	Read func(ctx context.Context, p []byte, offset uint64) error
}

// description returns only those fields of b that describe the directory and its images. It omits the fields that
// differ for every moment of a continuous backup, such as the ID and the position, and the lists of chunks.
func description(b Backup) Backup {
	return Backup{
		Directory: b.Directory, Site: b.Site, Writer: b.Writer, Label: b.Label, Ancestry: b.Ancestry, Schedules: b.Schedules,
		Omitted: b.Omitted, OmittedWhy: b.OmittedWhy,
		Images: lists.Map(b.Images, func(i Image) Image {
			return Image{Names: i.Names, Size: i.Size, ObjectSize: i.ObjectSize, Features: i.Features, Metadata: i.Metadata, UUID: i.UUID}
		}),
	}
}

func sameDescription(a, b Backup) bool {
	textA, _ := json.Marshal(description(a)) // texts and numbers always encode
	textB, _ := json.Marshal(description(b))
	return bytes.Equal(textA, textB)
}

// Shows reports whether t, the newest moment of a continuous backup, already restores the state that head and changes
// describe. No segment needs to be uploaded then. Differences in the tags, the site and the writer do not count.
// Otherwise a replaced primary that merely restarts would append a segment, and so fork the backup.
func (t Tip) Shows(head Backup, changes []Change) bool {
	for i, c := range changes {
		if c.Kept < head.Images[i].Size || !isEmpty(c.Data) || !isEmpty(c.Holes) {
			return false
		}
	}
	head.Ancestry = t.Ancestry
	head.Site = t.Site
	head.Writer = t.Writer
	return sameDescription(head, t.Backup)
}

func isEmpty(all iter.Seq2[uint64, uint64]) bool {
	for range all {
		return false
	}
	return true
}

// rangesOf converts ascending offsets and lengths into pairs of a distance from the previous range and a length. It joins
// the ranges that touch.
func rangesOf(all iter.Seq2[uint64, uint64]) (out ranges) {
	end := uint64(0)
	for offset, length := range all {
		if len(out) == 0 || offset > end {
			out = append(out, [2]uint64{offset - end})
		}
		out[len(out)-1][1] += length
		end = offset + length
	}
	return out
}

// Append uploads a segment, which holds the changes since the moment tip of a continuous backup, and returns the new
// moment. head describes the directory, and changes has one element for each image of head.
//
// Append reads nothing from the storage. It stores the changed data in packs, which are objects of a chunk's size, and
// then an index that commits the segment. After an error, the index may still reach the storage. The caller may append
// to the same tip again, and both segments are then valid moments.
func (r *Repository) Append(ctx context.Context, tip Tip, head Backup, changes []Change, meter Meter) (Tip, error) {
	next := segment{
		run: tip.at.run, number: tip.at.number + 1, position: head.Position, time: head.Time, parent: tip.at.hash, token: randomHex(6),
	}
	x := index{Chain: head.Continuous.Chain, HeadIn: tip.headIn, Ranges: tip.Ranges}
	// A changed description is stored in this segment and again in the next one, in case either is lost.
	if same := sameDescription(head, tip.Backup); !same || tip.newHead {
		x.Head = new(description(head))
		x.HeadIn = next.number
		x.HeadRepeated = same
	}
	for i, c := range changes {
		one := imageIndex{Cleared: head.Images[i].Size - c.Kept, Holes: rangesOf(c.Holes), Data: rangesOf(c.Data)}
		x.Images = append(x.Images, one)
		x.Ranges += 1 + len(one.Holes) + len(one.Data)
	}

	p := &packer{Repository: r, prefix: next.packPrefix(), meter: meter}
	read := func(ctx context.Context, q piece, into []byte) error {
		return changes[q.image].Read(ctx, into, q.offset)
	}
	packs, err := p.store(ctx, x.pieces(r.ChunkBytes()), read)
	if err != nil {
		return tip, err
	}
	x.Packs = packs

	text, err := p.fit(ctx, x)
	if err != nil {
		return tip, err
	}
	next.packs = p.count
	next.hash = r.shortHash(append([]byte(next.stem()), text...))
	if _, err := r.put(ctx, next.name(), text); err != nil {
		return tip, err
	}
	stored := newTip(tip.Base, next, x, description(head))
	stored.packs = lists.Map(packs, func(name string) string { return p.prefix + name })
	return stored, nil
}

// Confirm checks that the repository has the parent of tip, a segment that Append has just stored. With packs, it also
// looks for the segment's first pack. If an older copy has replaced the repository, one may be missing. Confirm then
// deletes the segment, which would follow a gap, and returns an error that [IsLost] matches.
func (r *Repository) Confirm(ctx context.Context, parent, tip Tip, packs bool) error {
	err := r.CheckTip(ctx, parent)
	if err == nil && packs && len(tip.packs) > 0 {
		err = r.checkExists(ctx, tip.packs[0])
	}
	if !IsLost(err) {
		return err
	}
	if err := r.storage.Delete(ctx, tip.at.name()); err != nil { // first, so that no index lacks its packs
		return err
	}
	return cmp.Or(r.deleteAll(ctx, tip.packs), err)
}

// packer stores the packs of a segment.
type packer struct {
	*Repository
	prefix string
	meter  Meter
	count  int
}

// fit encodes a segment's index so that it is no larger than a chunk. An index that is too large is uploaded in packs
// (data objects), and fit returns a small index that only names those packs.
func (p *packer) fit(ctx context.Context, x index) ([]byte, error) {
	text, err := json.Marshal(x)
	if err != nil || len(text) <= p.key.ChunkBytes {
		return text, err
	}
	whole := index{Images: []imageIndex{{Data: ranges{{0, uint64(len(text))}}}}}
	moved, err := p.store(ctx, whole.pieces(p.ChunkBytes()), func(_ context.Context, q piece, into []byte) error {
		copy(into, text[q.offset:])
		return nil
	})
	if err != nil {
		return nil, err
	}
	return p.fit(ctx, index{Moved: moved})
}

// store uploads the packs (data objects) of a segment. packs yields the pieces of each pack, and read fills in the data
// of one piece. The packs are read one after the other, and uploaded concurrently. store returns their names without
// p.prefix.
func (p *packer) store(outer context.Context, packs iter.Seq[[]piece], read func(context.Context, piece, []byte) error) ([]string, error) {
	var names []string
	var err error
	uploads, ctx := errgroup.WithContext(outer)
	for pieces := range packs {
		last := pieces[len(pieces)-1]
		length := last.at + last.length
		if err = p.meter.Admit(ctx, length); err != nil {
			break
		}
		p.count++
		named := make(chan string, 1)
		uploads.Go(func() error {
			defer close(named)
			defer p.meter.Done(length)
			return p.withChunk(ctx, func(buffer []byte) error {
				content := buffer[:length]
				clear(content)
				for _, q := range pieces {
					if err := read(ctx, q, content[q.at:][:q.length]); err != nil {
						return err
					}
				}
				name := fmt.Sprintf("%d-%s", p.count, p.shortHash(content))
				named <- name
				_, err := p.put(ctx, p.prefix+name, content)
				return err
			})
		})
		// Wait until this pack is read, but not for its upload, so that the reads ascend.
		name, ok := <-named
		if !ok { // the goroutine has failed, and Wait returns why
			break
		}
		names = append(names, name)
	}

	// After a failure no index will name the packs. Delete them if there are several, or each failed attempt at a large
	// segment would add more unused packs. Packs that stay are removed with the continuous backup's base.
	err = cmp.Or(uploads.Wait(), err)
	if err != nil && len(names) > 1 {
		_ = p.deleteAll(outer, lists.Map(names, func(name string) string { return p.prefix + name }))
	}
	return names, err
}
