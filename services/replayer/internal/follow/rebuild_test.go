package follow

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// An object is taken from the old copy only if version and bitmaps are those of the source:
// compaction changes the one and not the other.
func TestDonorHasTheVerySameOnly(t *testing.T) {
	t.Parallel()
	data := bytes.Repeat([]byte{1}, 8192)
	old := storeWith(t, data)
	mine, err := old.Reader().FingerprintObject(1, 0)
	if err != nil {
		t.Fatal(err)
	}
	other := mine.Bitmaps
	other[3] ^= 1
	page := func(version events.Position, bitmaps []byte) api.SyncObjectsReply {
		return api.SyncObjectsReply{Objects: []uint64{0}, Versions: []uint64{uint64(version)}, Bitmaps: bitmaps}
	}
	whole := &Donor{Store: old, Intact: true, common: mine.Version}
	for _, c := range []struct {
		name string
		from *Donor
		id   objectID
		page api.SyncObjectsReply
		want bool
	}{
		{"the same", whole, objectID{1, 0}, page(mine.Version, mine.Bitmaps[:]), true},
		{"a later version", whole, objectID{1, 0}, page(mine.Version+1, mine.Bitmaps[:]), false},
		{"other blocks", whole, objectID{1, 0}, page(mine.Version, other[:]), false},
		{"a source that says nothing of it", whole, objectID{1, 0}, api.SyncObjectsReply{Objects: []uint64{0}}, false},
		{"an object that it has not", whole, objectID{1, 1}, page(0, mine.Bitmaps[:]), false},
		{"a layer that it has not", whole, objectID{2, 0}, page(mine.Version, mine.Bitmaps[:]), false},
		{"behind what is common", &Donor{Store: old, Intact: true, common: mine.Version - 1}, objectID{1, 0}, page(mine.Version, mine.Bitmaps[:]), false},
		{"a donor that failed", &Donor{Store: old, common: mine.Version}, objectID{1, 0}, page(mine.Version, mine.Bitmaps[:]), false},
		{"no donor", nil, objectID{1, 0}, page(mine.Version, mine.Bitmaps[:]), false},
	} {
		if got := c.from.has(c.id, c.page, 0); got != c.want {
			t.Errorf("%s: %v", c.name, got)
		}
	}
	taken, err := whole.read(missingObject{objectID: objectID{1, 0}, donorAt: mine.Version + 7})
	if err != nil || taken.AtLeast != mine.Version+7 || taken.AtMost < taken.AtLeast || !bytes.Equal(taken.Data, data) {
		t.Errorf("taken: %+v, %v", taken.Version, err)
	}
	shown, err := whole.closestMatch(missingObject{objectID: objectID{9, 0}, layerRecord: store.LayerRecord{ID: 9, Owner: 1, ObjectSize: store.ObjectSizeDefault}})
	if err != nil || !bytes.Equal(shown.Data, data) {
		t.Errorf("shown of an unknown layer of a known image: %d bytes, %v", len(shown.Data), err)
	}
}

// storeWith returns a checkpointed store with one image, which begins with data.
func storeWith(t *testing.T, data []byte) *store.Store {
	t.Helper()
	r, err := store.Create(vfs.OS(), sitetest.Folder(t)+"/east", store.Identity{Directory: eastID, History: "h"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	now := events.InstantOf(time.Now())
	tag, _ := events.Tag(0).Next(7)
	claim := events.TagClaimed{Tag: tag, Reason: events.TagOpened, Site: "east"}
	_, claim.Mark = claim.Encode(now)
	entries := events.NewBatchBuilder(nil)
	entries.Append(events.Entry{Before: []events.Position{0}, Event: events.ImageCreated{
		Image: 1, Name: "disk0", Size: 8 << 20, ObjectSize: store.ObjectSizeDefault,
	}})
	entries.Append(events.Entry{Before: []events.Position{0}, Event: events.Written{Image: 1, Data: data}})
	msg, _ := entries.Seal(tag, claim.Mark, 0, now)
	batch, err := events.DecodeBatch(msg)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(r.Apply(&claim, 0), r.Apply(batch, 0)); err != nil {
		t.Fatal(err)
	}
	if _, err := r.Checkpoint(t.Context()); err != nil {
		t.Fatal(err)
	}
	return r
}
