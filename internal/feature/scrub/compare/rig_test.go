package compare_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/feature/scrub/compare"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/host"
	"tidemark/internal/host/repair"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
)

const (
	directory       = events.DirectoryID("0123456789abcdef")
	tag             = events.Tag(0x1001)
	blocksPerObject = 16
	objectSize      = blocksPerObject * store.BlockSize
	blocks          = 2 * blocksPerObject // that have data at the start
)

// rig is a directory's journal with some copies. It begins with an image whose blocks are filled with ones.
type rig struct {
	t      *testing.T
	copies []*twin

	mu       sync.Mutex // of the journal, and of applying it
	messages []events.JournalMessage
	end      events.Mark
	first    *twin // has applied all messages, and knows the versions for the next
}

// twin is a copy, and what other copies see of it.
type twin struct {
	*store.Store
	rig     *rig
	name    string
	dir     string
	applied int

	err   error                   // of all requests
	asked func(depth store.Depth) // is called before each request for offers, if set
}

func newRig(t *testing.T, names ...string) *rig {
	r := &rig{t: t}
	r.first = r.newTwin("first")
	for _, name := range names {
		r.copies = append(r.copies, r.newTwin(name))
	}
	claim, end := events.TagClaimed{Tag: tag, Site: "s"}.Encode(1)
	r.add(claim, end)
	r.log(events.ImageCreated{Image: 1, Name: "disk", Size: 1024 * objectSize, ObjectSize: objectSize})
	for block := range uint64(blocks) {
		r.write(block, 1)
	}
	r.level()
	return r
}

func (r *rig) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) newTwin(name string) *twin {
	c := &twin{rig: r, name: name, dir: sitetest.Folder(r.t)}
	var err error
	c.Store, err = store.Create(vfs.OS(), c.dir, store.Identity{Directory: directory, Name: events.DirectoryName{Pool: "vms", Path: "/prod"}, History: "h"})
	r.must(err)
	r.t.Cleanup(func() { _ = c.Close() })
	return c
}

func (r *rig) add(data []byte, end events.Mark) {
	m, err := events.DecodeJournal(data)
	r.must(err)
	r.messages, r.end = append(r.messages, m), end
	r.must(r.first.Apply(m, uint64(len(r.messages))))
}

// log appends an entry that changes at most one object. No copy applies it yet.
func (r *rig) log(e events.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	entry := events.Entry{Event: e}
	if id, offset, _, ok := events.Range(e); ok {
		image, _ := r.first.Image(id)
		entry.Before = []events.Position{image.ObjectVersion(offset / objectSize)}
	} else if _, flush := e.(events.Flushed); !flush {
		var err error
		entry.Before, err = r.first.Check(e)
		r.must(err)
	}
	b := events.NewBatchBuilder(nil)
	b.Append(entry)
	r.add(b.Seal(tag, r.end, 0, 2))
}

func filled(with byte) []byte { return bytes.Repeat([]byte{with}, store.BlockSize) }

func (r *rig) write(block uint64, with byte) {
	r.log(events.Written{Image: 1, Offset: block * store.BlockSize, Data: filled(with)})
}

// level makes all copies apply the journal.
func (r *rig) level() {
	for _, c := range r.copies {
		c.catchUp()
	}
}

func (c *twin) catchUp() {
	c.rig.mu.Lock()
	defer c.rig.mu.Unlock()
	for ; c.applied < len(c.rig.messages); c.applied++ {
		c.rig.must(c.Apply(c.rig.messages[c.applied], uint64(c.applied+1)))
	}
}

// offline closes the copy, lets change alter its files, and opens it again.
func (c *twin) offline(change func()) {
	_, err := c.Checkpoint(c.rig.t.Context())
	c.rig.must(errors.Join(err, c.Close()))
	change()
	c.Store, err = store.Open(vfs.OS(), c.dir)
	c.rig.must(err)
	c.FinishRecovery()
}

// overwrite changes a file of the first layer.
func (c *twin) overwrite(suffix string, offset uint64, data []byte) {
	f, err := os.OpenFile(filepath.Join(c.dir, "layers", "1"+suffix), os.O_WRONLY, 0)
	c.rig.must(err)
	_, err = f.WriteAt(data, int64(offset))
	c.rig.must(errors.Join(err, f.Close()))
}

// rot changes a block, and not its checksum.
func (c *twin) rot(block uint64, with byte) { c.overwrite(".img", block*store.BlockSize, filled(with)) }

// revert changes a block together with its checksum.
func (c *twin) revert(block uint64, with byte) {
	c.offline(func() {
		c.rot(block, with)
		c.overwrite(".sum", 4*block, binary.LittleEndian.AppendUint32(nil, uint32(store.ChecksumOf(block, filled(with)))))
	})
}

// unprove makes the blocks of copies unproven, like those that were stored without checksums.
func unprove(copies ...*twin) {
	for _, c := range copies {
		c.offline(func() { c.rig.must(os.Remove(filepath.Join(c.dir, "layers", "1.sum"))) })
	}
}

func (c *twin) unproven() uint64 { return c.Integrity().Totals().UnprovenBytes / store.BlockSize }

// demand fails the test unless a block of the image reads as filled with a byte.
func (c *twin) demand(block uint64, with byte) {
	c.rig.t.Helper()
	image, _ := c.Image(1)
	got := make([]byte, store.BlockSize)
	if _, err := image.ReadAt(got, int64(block*store.BlockSize)); err != nil || !bytes.Equal(got, filled(with)) {
		c.rig.t.Errorf("block %d of %s begins with %d, want %d: %v", block, c.name, got[0], with, err)
	}
}

func (c *twin) Offers(_ context.Context, depth store.Depth, wanted ...store.Showing) (offers []store.Offer, _ error) {
	if c.asked != nil {
		c.asked(depth)
	}
	if len(wanted) > repair.ObjectsMax {
		c.rig.t.Errorf("a request for %d objects", len(wanted))
	}
	if c.err != nil {
		return nil, c.err
	}
	for _, w := range wanted {
		if offer, err := c.Integrity().Offer(w.Layer, w.Index, w.Blocks, store.OfferOptions{Depth: depth}); err == nil {
			offers = append(offers, offer)
		}
	}
	return offers, nil
}

func (c *twin) Exact(_ context.Context, ours lineage.History) (after, upTo events.Position, err error) {
	after, upTo = lineage.ExactVersions(ours, host.HistoryOf(c.Store))
	return after, upTo, nil
}

// config returns the configuration in which the given copies are peers, and all others are at the same site.
func (c *twin) config(peers ...*twin) compare.Config {
	config := compare.Config{
		Store: c.Store, Node: c.name, Repair: c.repair, Log: slog.New(slog.DiscardHandler),
		Timeouts: compare.Timeouts{Request: sitetest.WaitTimeout, Lag: sitetest.WaitTimeout},
	}
	for _, other := range c.rig.copies {
		switch {
		case slices.Contains(peers, other):
			config.Peers = append(config.Peers, compare.Other{Name: other.name, Short: other.name, Copy: other})
		case other != c:
			config.Site = append(config.Site, compare.Other{Name: other.name, Short: other.name, Copy: other})
		}
	}
	return config
}

// repair takes the bytes that match our checksums from any other copy.
func (c *twin) repair(ctx context.Context) error {
	for _, other := range c.rig.copies {
		for _, damage := range c.Integrity().Damaged() {
			offers, _ := other.Offers(ctx, store.ReadData, c.Integrity().ShownBy(damage)...)
			if _, err := c.Integrity().Repair(ctx, store.Trust{LastResort: true}, offers...); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c *twin) run(config compare.Config) compare.Result {
	c.rig.t.Helper()
	result, err := compare.Run(c.rig.t.Context(), config, compare.Options{})
	c.rig.must(err)
	return result
}

func (c *twin) compare(peers ...*twin) compare.Result {
	c.rig.t.Helper()
	return c.run(c.config(peers...))
}

// demandBad fails the test unless a read of a block of the image fails.
func (c *twin) demandBad(block uint64) {
	c.rig.t.Helper()
	image, _ := c.Image(1)
	var bad *store.BadBlockError
	if _, err := image.ReadAt(make([]byte, 1), int64(block*store.BlockSize)); !errors.As(err, &bad) {
		c.rig.t.Errorf("read of block %d of %s: %v", block, c.name, err)
	}
}
