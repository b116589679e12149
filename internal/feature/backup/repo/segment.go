package repo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"regexp"
	"strconv"
	"strings"

	"tidemark/events"
)

// Continuous is the place of a base or a moment in a continuous backup.
type Continuous struct {
	// Series is as in [Scheduled], which a base lacks so that no schedule removes it by its counts.
	Series string `json:"series"`
	// Base is the ID of the backup that the segments build on. A base has its own.
	Base string `json:"base"`
	// Source names the copy that the base was read from, and the state of its repairs.
	Source string `json:"source"`
	// Chain is the hash of the history up to the position.
	Chain events.Chain `json:"chain"`
}

// IsBase reports whether segments may build on the backup.
func (b Backup) IsBase() bool { return b.ID != "" && b.Continuous.Base == b.ID }

// IsMoment reports whether the backup consists of a base and segments.
func (b Backup) IsMoment() bool { return b.Continuous.Base != "" && !b.IsBase() }

// A name has shortDigits of a keyed hash. Encryption authenticates every object, so the hash only tells them apart.
const shortDigits = 16

var (
	segmentPattern = regexp.MustCompile(`^segments/([0-9a-f]{16})-([0-9]{10})-([0-9a-f]{16})-([0-9a-f]{16})-` +
		`([0-9a-f]{16})-([0-9a-f]{12})-([0-9]{1,9})-([0-9a-f]{16})$`)
	packPattern = regexp.MustCompile(`^blocks/([0-9a-f]{16})-([0-9a-f]{12})-[0-9]+-[0-9a-f]{16}$`)
)

// segment is the name of an index. It has all that is needed to find moments, branches and gaps from a listing.
type segment struct {
	run      string // of its base
	number   uint64 // one more than its parent's; the base has 0
	position events.Position
	time     events.Instant
	parent   string // a hash
	token    string // random; its packs have it too
	packs    int
	hash     string // of the rest of the name, and of the content
}

// parseSegment decodes the name of a segment's index object. It reports false for any other name.
func parseSegment(name string) (segment, bool) {
	f := segmentPattern.FindStringSubmatch(name)
	if f == nil {
		return segment{}, false
	}
	number := func(text string, base int) uint64 {
		n, _ := strconv.ParseUint(text, base, 64) // the pattern has matched
		return n
	}
	return segment{
		run:      f[1],
		number:   number(f[2], 10),
		position: events.Position(number(f[3], 16)),
		time:     events.Instant(number(f[4], 16)),
		parent:   f[5],
		token:    f[6],
		packs:    int(number(f[7], 10)),
		hash:     f[8],
	}, true
}

// stem returns the name of the segment's index without the hash at its end.
func (s segment) stem() string {
	return fmt.Sprintf("%s%s-%010d-%016x-%016x-%s-%s-%d-",
		segmentsFolder, s.run, s.number, uint64(s.position), uint64(s.time), s.parent, s.token, s.packs)
}

func (s segment) name() string { return s.stem() + s.hash }

func (s segment) packPrefix() string { return blocksFolder + s.run + "-" + s.token + "-" }

// id returns the ID of the segment's moment. It has the form of a backup's, so all commands take it.
func (s segment) id() string {
	return s.time.Time().UTC().Format(timeLayout) + "-" + s.run[:directoryTagDigits] + s.token
}

// rootOf returns what stands for a base as the parent of its first segments.
func (r *Repository) rootOf(base Backup) segment {
	return segment{run: runOf(base.ID), position: base.Position, time: base.Time, hash: r.shortHash([]byte(base.ID))}
}

func (r *Repository) shortHash(content []byte) string { return r.hash(content)[:shortDigits] }

// baseRunOf tells to which continuous backup an object belongs. For an index or a pack of a segment, or the temporary
// file of either, it returns the end of the base's ID (see [runOf]). For any other object it returns "".
func baseRunOf(name string) string {
	if file, ok := strings.CutPrefix(name, TempFolder); ok {
		file, _, _ = strings.Cut(file, ".")
		return baseRunOf(segmentsFolder+file) + baseRunOf(blocksFolder+file) // at most one of the two matches
	}
	if f := packPattern.FindStringSubmatch(name); f != nil {
		return f[1]
	}
	s, _ := parseSegment(name)
	return s.run
}

// lostSegment returns the name of the segment's object (an index or a pack) that an error calls lost, or "".
func lostSegment(err error) string {
	e, ok := errors.AsType[*lostError](err)
	if ok && (strings.HasPrefix(e.object, segmentsFolder) || strings.HasPrefix(e.object, blocksFolder)) {
		return e.object
	}
	return ""
}

// index is the content of a segment's object.
type index struct {
	// Moved names the packs that have the index, if that is larger than a chunk. Nothing else is set then.
	Moved []string `json:"moved,omitempty"`

	Chain events.Chain `json:"chain,omitempty"`
	// Head describes the directory. It is stored only if that has changed, and once more in the next segment, so that a salvage
	// survives the loss of either. The ancestor with the number HeadIn has it.
	Head         *Backup `json:"head,omitempty"`
	HeadIn       uint64  `json:"head_in,omitempty"`
	HeadRepeated bool    `json:"head_repeated,omitempty"`
	// Ranges counts those of this segment and its ancestors.
	Ranges int `json:"ranges,omitempty"`
	// Packs have the data of all images in a row. Each but the last is as large as a chunk.
	Packs  []string     `json:"packs,omitempty"`
	Images []imageIndex `json:"images,omitempty"` // as in the head
}

// imageIndex is the change of an image.
type imageIndex struct {
	// Cleared is how many bytes at its end are zeroes, unless Data has them.
	Cleared uint64 `json:"cleared,omitempty"`
	Holes   ranges `json:"holes,omitempty"`
	Data    ranges `json:"data,omitempty"`
}

// ranges has, for each range, its distance from the end of the one before, and its length.
type ranges [][2]uint64

// all yields the offset and the length of each range. r stores each offset as the distance from the end of the previous
// range.
func (r ranges) all(yield func(offset, length uint64) bool) {
	end := uint64(0)
	for _, one := range r {
		offset, length := end+one[0], one[1]
		end = offset + length
		if !yield(offset, length) {
			return
		}
	}
}

// getIndex reads and checks the index of a segment, which lists the segment's changed ranges. A large index is stored
// in separate data objects (packs), which getIndex then reads too.
func (r *Repository) getIndex(ctx context.Context, s segment) (index, error) {
	text, err := r.get(ctx, s.name(), nil)
	if err != nil {
		return index{}, err
	}
	if r.shortHash(append([]byte(s.stem()), text...)) != s.hash {
		return index{}, damaged(s.name(), "it is another index")
	}
	for {
		var x index
		if json.Unmarshal(text, &x) != nil || x.HeadIn > s.number {
			return x, damaged(s.name(), "it is no index")
		}
		if len(x.Moved) == 0 {
			return x, nil
		}
		text = nil
		for _, pack := range x.Moved {
			part, err := r.getPack(ctx, s.packPrefix()+pack, nil)
			if err != nil {
				return x, err
			}
			text = append(text, part...)
		}
	}
}

func (r *Repository) getPack(ctx context.Context, name string, buffer []byte) ([]byte, error) {
	content, err := r.get(ctx, name, buffer)
	if err == nil && !strings.HasSuffix(name, r.shortHash(content)) {
		err = damaged(name, "it has the content of another pack")
	}
	return content, err
}

// piece is the part of a range of data that one pack has.
type piece struct {
	image              int
	offset, length, at uint64 // at: in the pack
}

// pieces lays out a segment's changed data in packs, the objects of at most chunkBytes that hold the data. For each
// pack, it yields the pieces of the images' ranges that the pack contains. Within a pack, every piece begins at a
// multiple of 4 KiB, even if the previous piece was the short end of an image.
func (x index) pieces(chunkBytes uint64) iter.Seq[[]piece] {
	return func(yield func([]piece) bool) {
		var pack []piece
		at := uint64(0)
		for i, image := range x.Images {
			for offset, length := range image.Data.all {
				for length > 0 {
					n := min(length, chunkBytes-at)
					pack = append(pack, piece{image: i, offset: offset, length: n, at: at})
					offset += n
					length -= n
					at += (n + ChunkBytesMin - 1) / ChunkBytesMin * ChunkBytesMin // rounded up
					if at < chunkBytes {
						continue
					}
					if !yield(pack) {
						return
					}
					pack = nil
					at = 0
				}
			}
		}
		if len(pack) > 0 {
			yield(pack)
		}
	}
}
