package repo

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Backup describes a backup. This description is stored as one object, which is called the backup's head.
type Backup struct {
	ID        string `json:"id"`
	Directory string `json:"directory"`
	Site      string `json:"site"`
	// Writer names the copy of the directory that makes the backup. A writer makes one backup at a time.
	Writer string `json:"writer"`
	// Label says on whose behalf it was made, such as a schedule's.
	Label    string          `json:"label,omitempty"`
	Snapshot string          `json:"snapshot"`
	Position events.Position `json:"position"`
	Time     events.Instant  `json:"time"` // of the snapshot
	Started  events.Instant  `json:"started"`
	Images   []Image         `json:"images"`
	Ancestry
	// Schedules are those of the directory when the backup began. Release 0.3.0 has recorded none.
	Schedules []Schedule `json:"schedules,omitempty"`
	// Full is set if it was to read all data, and so has no base.
	Full bool `json:"full,omitempty"`
	// Scheduled is zero unless a schedule has made it.
	Scheduled Scheduled `json:"scheduled,omitzero"`
	// Continuous is zero unless it is a base or a moment of a continuous backup.
	Continuous Continuous `json:"continuous,omitzero"`
	// Gap says why later moments cannot be restored; see [Repository.WithMoments].
	Gap string `json:"-"`
	// AfterGap is the ID of the last of those moments that counts, if one is listed.
	AfterGap string `json:"-"`
	// Disorder says how the times around a chosen backup contradict the order of positions.
	Disorder string `json:"-"`
	// Skipped says which changes a moment of [Repository.GetToSalvage] lacks. [IsLost] matches it.
	Skipped error `json:"-"`
	// Omitted names the images of the directory that did not have the snapshot.
	Omitted []string `json:"omitted,omitempty"`
	// OmittedWhy has the reason for each of them. Release 0.3.0 has recorded none.
	OmittedWhy map[string]string `json:"omitted_why,omitempty"`
	// Frozen is set if the snapshot was taken while its hosts were frozen.
	Frozen bool `json:"frozen,omitempty"`
	// ReadBytes were read from the images, and StoredBytes were added to the repository for chunks.
	ReadBytes   uint64 `json:"read_bytes"`
	StoredBytes uint64 `json:"stored_bytes"`
}

// Scheduled is the place of a backup among those of a schedule.
type Scheduled struct {
	Name string `json:"name"`
	// Series is the same in all backups that the schedule may remove, and in no other.
	Series string `json:"series"`
	// Number orders the series without a clock: it exceeds that of every earlier backup.
	Number uint64         `json:"number"`
	Due    events.Instant `json:"due"` // the time that it was made for
	// OutdatedFor is the time of the run for which its snapshot was too old, if any. Due is then the time of that snapshot.
	OutdatedFor events.Instant `json:"outdated_for,omitempty"`
	// Claim is the chain of the claim of its position's tag. It tells apart histories that have used the same tag. Release
	// 0.3.0 has recorded none.
	Claim events.Chain `json:"claim,omitempty"`
}

// Image is an image in a backup.
type Image struct {
	Names      []string          `json:"names"` // the oldest first
	Size       uint64            `json:"size"`
	ObjectSize uint64            `json:"object_size"`
	Features   []string          `json:"features,omitempty"`
	Metadata   map[string]string `json:"metadata,omitempty"`
	// UUID is that of the image. Release 0.3.0 has recorded none.
	UUID string `json:"uuid,omitempty"`
	// Snapshot is the UUID of the snapshot that was read.
	Snapshot string `json:"snapshot"`
	// Checksums is the result of [Content].Checksums before the snapshot was read. Release 0.3.0 has recorded none.
	Checksums string `json:"checksums,omitempty"`
	// Bytes is the sum of its chunks: its size without the chunks that are all zeroes.
	Bytes uint64 `json:"bytes"`
	// Lists are the parts of its list of chunks, by offset.
	Lists []string `json:"lists"`
	// Overlay is set at a moment of a continuous backup. No head in a repository has one.
	Overlay *Overlay `json:"overlay,omitempty"`
}

// Bytes returns how much data a restore reads.
func (b Backup) Bytes() (sum uint64) {
	for _, image := range b.Images {
		sum += image.Bytes
	}
	return sum
}

// NewID returns the ID for a backup of a directory: the time, a short hash of the name, and a random part.
func NewID(directory string, now time.Time) string {
	return now.UTC().Format(timeLayout) + "-" + directoryTag(directory) + randomHex(6)
}

const directoryTagDigits = 4

// directoryTag returns a short hash of a directory's name. The IDs of the directory's backups contain it, so a listing
// can skip most backups of other directories without reading them.
func directoryTag(directory string) string {
	sum := sha256.Sum256([]byte(directory))
	return fmt.Sprintf("%x", sum[:directoryTagDigits/2])
}

// MayBeOf reports whether an ID has the short hash of a directory's name.
func MayBeOf(id, directory string) bool { return strings.HasPrefix(runOf(id), directoryTag(directory)) }

// State is the state of a backup in a repository.
type State string

// The states of a backup.
const (
	Complete   State = "complete"
	Unfinished State = "unfinished" // it is being made, or was interrupted
	Unreadable State = "unreadable" // its head is damaged or archived, so only its ID is known
)

// Listed is a backup with its state.
type Listed struct {
	Backup
	State State
}

// heads are the names of the heads in a repository, by ID.
type heads struct {
	pending   map[string][]string
	committed map[string]bool
	discarded []string // the heads that no longer count
}

// listHeads lists the heads (the objects that describe backups) of the backups whose IDs begin with prefix. A backup
// has pending heads while it is being made, and a committed head once it is complete. The pending heads are listed
// first, so that a backup which commits during the call is not missed.
func (r *Repository) listHeads(ctx context.Context, prefix string) (heads, error) {
	h := heads{pending: map[string][]string{}, committed: map[string]bool{}}
	for _, folder := range []string{pendingFolder, backupsFolder, discardedFolder} {
		err := r.storage.List(ctx, folder+prefix, func(name string) {
			// A pending head is named ID.ROUND, and any other object just ID.
			id, _, hasRound := strings.Cut(name[len(folder):], ".")
			switch {
			case !IsID(id) || hasRound != (folder == pendingFolder): // another program's file
			case folder == pendingFolder:
				h.pending[id] = append(h.pending[id], name)
			case folder == backupsFolder:
				h.committed[id] = true
			default: // the backup was discarded
				h.discarded = append(h.discarded, h.of(id)...)
				delete(h.pending, id)
				delete(h.committed, id)
			}
		})
		if err != nil {
			return h, err
		}
	}
	return h, nil
}

// of returns the names of a backup's heads, the committed one first.
func (h heads) of(id string) []string {
	if h.committed[id] {
		return append([]string{backupsFolder + id}, h.pending[id]...)
	}
	return h.pending[id]
}

// ids returns the sorted IDs.
func (h heads) ids() (all []string) {
	for id := range h.pending {
		all = append(all, id)
	}
	for id := range h.committed {
		all = append(all, id)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

func (r *Repository) putHead(ctx context.Context, name string, b Backup) error {
	text, err := json.Marshal(b)
	if err == nil {
		_, err = r.put(ctx, name, append(text, '\n'))
	}
	return err
}

// getHead reads the head (the description) of the backup id from the named object. It reports damage if the object is
// not a valid head of that backup.
func (r *Repository) getHead(ctx context.Context, name, id string) (b Backup, err error) {
	text, err := r.get(ctx, name, nil)
	if err != nil {
		return b, r.unlessReplaced(ctx, err)
	}
	if json.Unmarshal(text, &b) != nil || b.ID != id || slices.ContainsFunc(b.Images, func(i Image) bool { return len(i.Names) == 0 }) {
		return Backup{}, damaged(name, "it is not the head of that backup")
	}
	// A backup's first pending head has nil lists, and would restore as zeroes. A truly empty image has empty, non-nil lists.
	if name == backupsFolder+id && slices.ContainsFunc(b.Images, func(i Image) bool { return i.Lists == nil }) {
		return Backup{}, damaged(name, "it is the head of an unfinished backup")
	}
	return b, nil
}

// List returns the backups of a directory, or all if that is empty, the oldest first.
func (r *Repository) List(ctx context.Context, directory string) ([]Listed, error) {
	return r.list(ctx, directory, requestsMax)
}

// list returns the backups of a directory in any state, oldest first, or all backups if directory is empty. A backup
// whose description is unreadable is included with only its ID and time. requests is the most descriptions that are
// read at a time.
func (r *Repository) list(ctx context.Context, directory string, requests int) ([]Listed, error) {
	h, err := r.listHeads(ctx, "")
	if err != nil {
		return nil, err
	}
	ids := slices.DeleteFunc(h.ids(), func(id string) bool {
		return directory != "" && !MayBeOf(id, directory)
	})

	all := make([]Listed, len(ids))
	err = inParallelUpTo(ctx, requests, ids, func(ctx context.Context, i int, id string) error {
		b, err := r.getHead(ctx, h.of(id)[0], id)
		switch {
		case errors.Is(err, errMissing): // since the listing, the backup was removed, or has committed and lost its pending head
		case IsLost(err):
			began, _ := time.Parse(timeLayout, id[:len(timeLayout)]) // only for the order
			all[i] = Listed{ID: id, Time: events.InstantOf(began), State: Unreadable}
		case err != nil:
			return err
		case directory != "" && b.Directory != directory: // another name has the same short hash
		case h.committed[id]:
			all[i] = Listed{b, Complete}
		default:
			all[i] = Listed{b, Unfinished}
		}
		return nil
	})
	all = slices.DeleteFunc(all, func(l Listed) bool { return l.State == "" })
	return ByTime(all), err
}

// ByTime sorts some backups, the oldest first, and returns them.
func ByTime(all []Listed) []Listed {
	slices.SortStableFunc(all, func(a, b Listed) int { return cmp.Or(cmp.Compare(a.Time, b.Time), cmp.Compare(a.Started, b.Started)) })
	return all
}

// CommittedIDs returns the IDs of all backups that are not unfinished. It reads no head.
func (r *Repository) CommittedIDs(ctx context.Context) ([]string, error) {
	h, err := r.listHeads(ctx, "")
	return slices.DeleteFunc(h.ids(), func(id string) bool { return !h.committed[id] }), err
}

// headsOf lists the heads (the stored descriptions, pending or committed) of one backup. It fails with [fault.NotFound]
// if there is no such backup.
func (r *Repository) headsOf(ctx context.Context, id string) (heads, error) {
	if !IsID(id) {
		return heads{}, noBackup(id)
	}
	h, err := r.listHeads(ctx, id)
	if err == nil && len(h.of(id)) == 0 {
		err = noBackup(id)
	}
	return h, err
}

var errNoBackup = errors.New("there is no backup")

// IsNoBackup reports whether an error means that the repository lacks a backup, rather than that it is gone itself.
func IsNoBackup(err error) bool { return errors.Is(err, errNoBackup) }

func noBackup(id string) error { return fault.New(fault.NotFound, "%w %.60q", errNoBackup, id) }

// getWhole returns a complete backup.
func (r *Repository) getWhole(ctx context.Context, id string) (Backup, error) {
	h, err := r.headsOf(ctx, id)
	if err != nil {
		return Backup{}, err
	}
	if !h.committed[id] {
		return Backup{}, fault.New(fault.Busy, "backup %s is unfinished", id)
	}
	b, err := r.getHead(ctx, backupsFolder+id, id)
	if errors.Is(err, errMissing) {
		err = noBackup(id)
	}
	return b, err
}

// unlessRemoved returns err, which was met in reading a backup. If the backup has been removed meanwhile, which explains
// a missing object, it returns an error that matches errNoBackup instead.
func (r *Repository) unlessRemoved(ctx context.Context, id string, err error) error {
	if !IsLost(err) {
		return err
	}
	_, gone := r.headsOf(ctx, id)
	return cmp.Or(gone, err)
}

// entry is a line of a list. Its chunk is empty if the range is all zeroes; such entries are not stored.
type entry struct {
	offset uint64
	chunk  chunkName
}

func encodePart(entries []entry) (text []byte) {
	for _, e := range entries {
		text = fmt.Appendf(text, "%d %s\n", e.offset, e.chunk)
	}
	return text
}

// getPart reads one part of an image's list of chunks. A part's first line is its own name, which getPart checks to
// detect an object that was swapped for another part.
func (r *Repository) getPart(ctx context.Context, name string) (entries []entry, err error) {
	text, err := r.get(ctx, name, nil)
	if err != nil {
		return nil, err
	}
	lines, ok := strings.CutPrefix(string(text), name+"\n")
	if !ok {
		return nil, damaged(name, "it is another part")
	}
	for line := range strings.Lines(lines) {
		number, chunk, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		offset, err := strconv.ParseUint(number, 10, 64)
		if err != nil || !chunkPattern.MatchString(chunk) {
			return nil, damaged(name, "it is no list of chunks")
		}
		entries = append(entries, entry{offset, chunkName(chunk)})
	}
	return entries, nil
}

// eachPart reads the lists of chunks of some images, one stored part at a time, and calls each with the entries of
// every part.
func (r *Repository) eachPart(ctx context.Context, images []Image, each func(image Image, entries []entry) error) error {
	for _, image := range images {
		for _, name := range image.Lists {
			entries, err := r.getPart(ctx, name)
			if err != nil {
				return err
			}
			if err := each(image, entries); err != nil {
				return err
			}
		}
	}
	return nil
}

// chunkLength returns the length of an image's chunk at an offset. Only the last may be short.
func (r *Repository) chunkLength(size, offset uint64) uint64 {
	return min(r.ChunkBytes(), size-min(size, offset))
}

// Meter paces work, and counts its progress in bytes of images. Its methods may be called concurrently.
type Meter interface {
	// Expect adds to the work that is to be done.
	Expect(bytes uint64)
	// Admit blocks until some bytes may be read.
	Admit(ctx context.Context, bytes uint64) error
	// Done counts work that is done.
	Done(bytes uint64)
}
